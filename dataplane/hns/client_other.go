//go:build !windows

package hns

// DefaultClient is nil because HNS is only available on Windows.
var DefaultClient *Client
