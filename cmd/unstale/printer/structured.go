package printer

import (
	"bytes"
	"encoding/json"
	"errors"
	"io"
	"maps"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"
	utilyaml "k8s.io/apimachinery/pkg/util/yaml"

	"github.com/unstale/unstale/internal/nesting"
	"github.com/unstale/unstale/status/document"
)

// maxIndentedDepth is the nesting beyond which a value is printed on one line. Indentation grows with the square of the
// depth: an object of 50 KB could take 200 MB.
const maxIndentedDepth = 32

// Structured writes a value as YAML if format is YAML, and otherwise as JSON. Unprintable characters in the JSON are
// left to the Stream.
func Structured(w io.Writer, format Format, value any) error {
	text, err := json.Marshal(value)
	if err != nil {
		return err
	}
	if format != YAML {
		_, err = io.WriteString(w, indentJSON(text)+"\n")
		return err
	}

	var decoded any
	decoder := json.NewDecoder(bytes.NewReader(text))
	decoder.UseNumber()
	if err := decoder.Decode(&decoded); err != nil {
		return err
	}
	root := yamlNode(decoded)
	if nesting.Exceeds(text, maxIndentedDepth) {
		root.Style = yaml.FlowStyle
	}

	var out bytes.Buffer
	encoder := yaml.NewEncoder(&out)
	encoder.SetIndent(2)
	encoder.CompactSeqIndent() // as in kubectl
	if err := errors.Join(encoder.Encode(root), encoder.Close()); err != nil {
		return err
	}
	_, err = out.WriteTo(w)
	return err
}

// yamlNode converts a decoded JSON value. A string with unprintable characters gets double quotes, because only that
// style has escapes: it stays on one line, and the Stream does not change its meaning.
func yamlNode(value any) *yaml.Node {
	node := &yaml.Node{Kind: yaml.ScalarNode}
	switch value := value.(type) {
	case map[string]any:
		node.Kind = yaml.MappingNode
		for _, key := range slices.Sorted(maps.Keys(value)) {
			node.Content = append(node.Content, yamlNode(key), yamlNode(value[key]))
		}
	case []any:
		node.Kind = yaml.SequenceNode
		for _, item := range value {
			node.Content = append(node.Content, yamlNode(item))
		}
	case json.Number:
		node.Value = value.String()
	case string:
		// Encode quotes what resembles another type, except for the merge key.
		if document.Printable(value) != value || value == "<<" || node.Encode(value) != nil {
			node.Value, node.Style = value, yaml.DoubleQuotedStyle
		}
	default:
		_ = node.Encode(value) // cannot fail for a bool or nil
	}
	return node
}

func indentJSON(text []byte) string {
	var indented bytes.Buffer
	if nesting.Exceeds(text, maxIndentedDepth) || json.Indent(&indented, text, "", "  ") != nil {
		return string(text)
	}
	return indented.String()
}

// Manifests writes YAML documents unchanged, or converts them to a stream of JSON objects if format is JSON.
func Manifests(w io.Writer, format Format, manifests string) error {
	if format != JSON {
		_, err := io.WriteString(w, manifests)
		return err
	}

	decoder := utilyaml.NewYAMLToJSONDecoder(strings.NewReader(manifests))
	for {
		var manifest json.RawMessage
		err := decoder.Decode(&manifest)
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return err
		}
		if len(manifest) == 0 {
			continue // an empty document
		}
		if err := Structured(w, JSON, manifest); err != nil {
			return err
		}
	}
}
