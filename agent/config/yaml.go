package config

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"regexp"
	"strings"

	yamlv3 "go.yaml.in/yaml/v3"
	"sigs.k8s.io/yaml"
)

// yaml11Bool matches the words that YAML 1.1, and therefore sigs.k8s.io/yaml, reads as booleans in addition to true and
// false.
var yaml11Bool = regexp.MustCompile(`^(?i:y|yes|n|no|on|off)$`)

// yamlToJSON converts a single YAML document to JSON, and rejects duplicate keys.
//
// It checks the syntax tree first, because YAMLToJSONStrict ignores everything after the first document, and expands
// aliases without limiting the size of the result.
func yamlToJSON(data []byte) ([]byte, error) {
	decoder := yamlv3.NewDecoder(bytes.NewReader(data))
	var first, second yamlv3.Node
	err := decoder.Decode(&first)
	if err != nil && !errors.Is(err, io.EOF) { // an empty file is converted to null
		return nil, explainSyntaxError(err)
	}

	// The input must end after the first document.
	err = decoder.Decode(&second)
	if err == nil {
		return nil, fmt.Errorf("line %d: the file must contain a single YAML document", second.Line)
	}
	if !errors.Is(err, io.EOF) {
		return nil, explainSyntaxError(err)
	}

	if err := checkYAMLNode(&first); err != nil {
		return nil, err
	}
	return yaml.YAMLToJSONStrict(data)
}

// syntaxRemedies has the usual causes of the parser's errors, which describe only its own state. The first match applies.
var syntaxRemedies = []struct{ message, remedy string }{
	{"alphabetic or numeric character", `quote a value that starts with * or &, as in ["*"]`},
	{"unknown anchor", "quote a value that starts with *"},
	{"cannot start any token", "indent with spaces instead of tabs, and quote a value that starts with @, % or `"},
	{"tab character", "indent with spaces instead of tabs"},
	{"mapping values are not allowed", "check the indentation, put a space (not a no-break one) after each key's colon, and quote a value that contains a colon"},
	{"could not find expected ':'", "put a colon and a space after each key, and a space after the dash of each list item"},
	{"block sequence entries are not allowed", "start each list item on a line of its own"},
	{"expected key", "check the indentation from this line on, and quote a value that starts with a bracket, a brace or a quote"},
	{"expected '-' indicator", "indent all items of this list alike, and start each with a dash and a space"},
	{"expected ',' or", "close each bracket and brace, separate the items with commas, and quote a value that contains any of []{},?"},
	{"expected node content", "close each bracket and brace, and quote a value that starts with punctuation"},
	{"unexpected end of stream", "close the quote"},
	{"unknown escape character", "put a value with backslashes, such as a pattern, in single quotes"},
	{"hexdecimal number", "put a value with backslashes, such as a path, in single quotes"},
	{"expected comment or line break", "quote a value that starts with | or >"},
	{"UTF-8", "save the file as UTF-8"},
	{"control characters", "save the file as UTF-8, without the color codes of a terminal"},
}

func explainSyntaxError(err error) error {
	for _, known := range syntaxRemedies {
		if strings.Contains(err.Error(), known.message) {
			return fmt.Errorf("%w; %s", err, known.remedy)
		}
	}
	return err
}

// checkYAMLNode returns an error if node or one of its descendants uses an anchor, a tag, a merge key, or a key that is
// not a string. Rejecting anchors also rules out aliases.
func checkYAMLNode(node *yamlv3.Node) error {
	switch {
	case node.Anchor != "":
		return fmt.Errorf("line %d: YAML anchors and aliases are not supported; quote a value that starts with &", node.Line)
	case node.Style&yamlv3.TaggedStyle != 0:
		return fmt.Errorf("line %d: YAML tags are not supported; quote a value that starts with an exclamation mark", node.Line)
	case node.ShortTag() == "!!merge":
		return fmt.Errorf("line %d: YAML merge keys are not supported", node.Line)
	}
	for i, child := range node.Content {
		if err := checkYAMLNode(child); err != nil {
			return err
		}
		// The conversion to JSON would silently turn a label key such as "on" into "true".
		isKey := node.Kind == yamlv3.MappingNode && i%2 == 0 // keys and values alternate
		if isKey && !isYAMLString(child) {
			return fmt.Errorf("line %d: keys must be strings; quote keys that look like numbers or booleans", child.Line)
		}
	}
	return nil
}

// isYAMLString reports whether a YAML node is a string in both YAML 1.1 and YAML 1.2. The node's tag follows YAML 1.2,
// which reads an unquoted word such as "on" as a string. YAML 1.1 reads such a word as a boolean.
func isYAMLString(node *yamlv3.Node) bool {
	unquoted := node.Style == 0
	isYAML11Bool := unquoted && yaml11Bool.MatchString(node.Value)
	return node.ShortTag() == "!!str" && !isYAML11Bool
}
