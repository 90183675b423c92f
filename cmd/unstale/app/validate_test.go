package app

import (
	"encoding/binary"
	"strings"
	"testing"
	"unicode/utf16"
)

func asPowerShellSaves(text string) string {
	data, _ := binary.Append(nil, binary.LittleEndian, utf16.Encode([]rune("\ufeff"+strings.ReplaceAll(text, "\n", "\r\n"))))
	return string(data)
}

// TestValidateInputs verifies that validate finds the same configuration in each form, both in a file and on standard input.
func TestValidateInputs(t *testing.T) {
	t.Parallel()
	const valid = configHeader + "presets: [nri-plugins]\n"
	_, verdict, _ := strings.Cut(runCLI(t, "validate", writeFile(t, valid)).stdout, " is valid")
	verdict = " is valid" + verdict
	configMap := func(name, config string) string {
		return "---\n# Source: x\napiVersion: v1\nkind: ConfigMap\nmetadata: {name: " + name + "}\ndata:\n  unstale.yaml: |\n    " +
			strings.ReplaceAll(config, "\n", "\n    ") + "\n"
	}
	const others = "---\n---\n{kind: Widget, metadata: {name: a}, data: [1], items: 2}\n---\n{kind: ConfigMap, metadata: {name: empty}}\n"
	list := "kind: List\nitems:\n- " + strings.ReplaceAll(strings.TrimPrefix(configMap("a", valid), "---\n"), "\n", "\n  ")

	for _, test := range []struct {
		name, text string
		code       int
		want       string
	}{
		{"configuration", valid, exitOK, verdict},
		{"ConfigMap", configMap("a", valid), exitOK, verdict},
		{"chart from a registry", "Pulled: x\nDigest: y\n" + others + configMap("a", valid) + others, exitOK, verdict},
		{"UTF-16", asPowerShellSaves(others + configMap("a", valid)), exitOK, verdict},
		{"List", list, exitOK, verdict},
		{"second release", configMap("a", valid) + configMap("b", valid+"pause: true"), exitUsage, "ConfigMap b in "},
		{"no ConfigMap", others, exitUsage, "nor a ConfigMap with the key unstale.yaml"},
		{"damaged manifest", configMap("a", valid) + "---\n[", exitUsage, "invalid manifests"},
		{"configuration among manifests", configMap("a", valid) + "---\n" + valid, exitUsage, "single YAML document"},
		{"helm has failed", "", exitUsage, "is empty"},
		{"too large for an agent", valid + strings.Repeat("#\n", 1<<19), exitUsage, "larger than 1 MiB"},
		{"too large", strings.Repeat("#", maxManifestsMiB<<20+1), exitUsage, "larger than 16 MiB"},
	} {
		t.Run(test.name, func(t *testing.T) {
			runCLI(t, "validate", writeFile(t, test.text)).expect(t, test.code, test.want)
			cmd := newCommand(t, "validate", "-")
			cmd.Stdin = strings.NewReader(test.text)
			runCommand(t, cmd).expect(t, test.code, test.want, "standard input")
		})
	}
}
