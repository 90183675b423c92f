//go:build !windows

package hns

// DefaultClient and TombstoneClient are nil because HNS is only available on Windows.
var (
	DefaultClient   *Client
	TombstoneClient *Client
)
