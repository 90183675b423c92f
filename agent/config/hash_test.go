package config

import (
	"testing"

	"github.com/unstale/unstale/test/framework"
)

func TestHash(t *testing.T) {
	const base = "presets: [nfd]\nreport: {name: a}\n"
	hash := func(body string) Hash {
		cfg, err := Parse([]byte(header + body))
		if err != nil {
			t.Fatal(err)
		}
		return cfg.Hash()
	}
	want := hash(base)
	// Agents and CLIs of different versions compare their hashes, so this value must not change.
	framework.Equal(t, want.String(), "799fd50c87b6")

	for body, wantEqual := range map[string]bool{
		base + "# a comment":                      true,
		"report:\n  name: 'a'\npresets:\n- nfd\n": true,
		base + "gossip: {port: 9947}":             true,
		base + "http: {metricsAddress: ':9951'}":  true,
		base + "gracePeriod: 61s":                 false,
		base + "enforce: ['*']":                   false,
		base + "paused: true":                     false,
		"presets: [nfd]\nreport: {name: b}\n":     false,
	} {
		parsed := hash(body)
		if (parsed == want) != wantEqual {
			t.Errorf("%q has the hash %s, and the original has %s", body, parsed, want)
		}
		if unparsed, err := HashOf([]byte(header + body)); err != nil || unparsed != parsed {
			t.Errorf("HashOf(%q) = %s, %v; want %s", body, unparsed, err, parsed)
		}
	}

	if newer, err := HashOf([]byte(header + base + "newerField: 1")); err != nil || newer == want {
		t.Errorf("with an unknown field, HashOf = %s, %v; want another hash than %s", newer, err, want)
	}
	if _, err := HashOf([]byte("a: [")); err == nil {
		t.Error("HashOf accepted a file that is not YAML")
	}
}
