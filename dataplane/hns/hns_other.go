//go:build !windows

package hns

// thisHNS is nil: only Windows has one.
var DefaultClient *Client
