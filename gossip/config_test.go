package gossip

import "testing"

// TestConfig verifies that New accepts a valid configuration, and explains what is wrong with an invalid one.
func TestConfig(t *testing.T) {
	valid := newSocketFixture(t).newConfig("a")
	tests := []struct {
		name    string
		change  func(*Config)
		wantErr string // substring; empty for no error
	}{
		{name: "valid", change: func(*Config) {}},
		{name: "label is required", change: func(c *Config) { c.Label = "" }, wantErr: "label is required"},
		{
			name:    "hostname as bind address",
			change:  func(c *Config) { c.BindAddress = "localhost" },
			wantErr: `bindAddress: "localhost" is not an IP address`,
		},
		{
			name:    "unspecified address",
			change:  func(c *Config) { c.BindAddress = "0.0.0.0" },
			wantErr: "peers cannot reach 0.0.0.0",
		},
		{name: "no key", change: func(c *Config) { c.Insecure = false }, wantErr: "unstale keygen"},
		{
			name:    "no key file",
			change:  func(c *Config) { c.KeyFile = "/nonexistent/keys" },
			wantErr: "read the gossip keys: open /nonexistent/keys",
		},
		{
			name: "multiple errors",
			change: func(c *Config) {
				c.Label = ""
				c.Insecure = false
			},
			wantErr: "unstale keygen", // validation continues after the error about the label
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			cfg := valid
			test.change(&cfg)
			_, err := New(cfg)
			checkError(t, err, test.wantErr)
		})
	}
}
