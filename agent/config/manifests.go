package config

import (
	"bytes"
	"errors"
	"fmt"
	"io"

	yamlv3 "go.yaml.in/yaml/v3"
)

// ConfigMapKey is the key of the configuration in the chart's ConfigMap.
const ConfigMapKey = "unstale.yaml"

// Source is the text of a configuration.
type Source struct {
	// ConfigMap is the name of the ConfigMap that has the text, if any.
	ConfigMap string
	Text      []byte
}

type manifest struct {
	Kind     string
	Metadata struct{ Name string }
	Data     yamlv3.Node
	Items    []manifest // of a List
}

// FindSources returns the configuration of each ConfigMap in a stream of Kubernetes manifests, such as helm template prints. It
// takes any other text for one configuration, whose errors it leaves to Parse.
func FindSources(text []byte) ([]Source, error) {
	var manifests []manifest
	for decoder := yamlv3.NewDecoder(bytes.NewReader(text)); ; {
		var m manifest
		err := decoder.Decode(&m)
		_, isOtherShape := errors.AsType[*yamlv3.TypeError](err)
		switch {
		case m.Kind == Kind, err != nil && !isOtherShape && len(manifests) == 0:
			return []Source{{Text: text}}, nil
		case errors.Is(err, io.EOF):
			return sourcesIn(manifests)
		case err != nil && !isOtherShape:
			return nil, explainSyntaxError(err)
		case m.Metadata.Name != "":
			manifests = append(manifests, m)
		}
		manifests = append(manifests, m.Items...)
	}
}

func sourcesIn(manifests []manifest) (sources []Source, err error) {
	for _, m := range manifests {
		if m.Kind != "ConfigMap" {
			continue
		}
		var data map[string]string
		if err := m.Data.Decode(&data); err != nil {
			return nil, fmt.Errorf("ConfigMap %q: %w", m.Metadata.Name, err)
		}
		if text, found := data[ConfigMapKey]; found {
			sources = append(sources, Source{ConfigMap: m.Metadata.Name, Text: []byte(text)})
		}
	}
	if len(sources) == 0 {
		return nil, fmt.Errorf("found neither an %s nor a ConfigMap with the key %s", Kind, ConfigMapKey)
	}
	return sources, nil
}
