package gossip

import (
	"strings"
	"testing"
)

func TestConfig(t *testing.T) {
	good := newFixture(t).newConfig("a")
	for _, test := range []struct {
		name   string
		change func(*Config)
		want   string
	}{
		{"valid", func(*Config) {}, ""},
		{"no name", func(c *Config) { c.Name = "" }, "member name"},
		{"label is required", func(c *Config) { c.Label = "" }, "label is required"},
		{"role is required", func(c *Config) { c.Role = 0 }, "role is required"},
		{"hostname as bind address", func(c *Config) {
			c.BindAddress = "localhost"
		}, `bindAddress: "localhost" is not an IP address`},
		{"unspecified address", func(c *Config) { c.BindAddress = "0.0.0.0" }, "peers cannot reach 0.0.0.0"},
		{"invalid port", func(c *Config) { c.Port = 65536 }, "65536 is not a valid port"},
		{"no key", func(c *Config) { c.Insecure = false }, "unstale keygen"},
		{"no key file", func(c *Config) {
			c.KeyFile = "/nonexistent/keys"
		}, "read the gossip keys: open /nonexistent/keys"},
		{"multiple errors", func(c *Config) { c.Name, c.Role = "", 0 }, "role is required"},
	} {
		t.Run(test.name, func(t *testing.T) {
			cfg := good
			test.change(&cfg)
			_, err := New(cfg)
			if test.want == "" {
				if err != nil {
					t.Errorf("got %v, want no error", err)
				}
				return
			}
			if err == nil || !strings.Contains(err.Error(), test.want) {
				t.Errorf("got %v, want an error containing %q", err, test.want)
			}
		})
	}
}
