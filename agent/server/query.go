package server

import (
	"errors"
	"fmt"
	"net/url"
	"slices"
	"strconv"
	"strings"
)

// maxItems limits the items in a debug response.
const maxItems = 10000

// Query filters a debug response. Empty strings match everything.
type Query struct {
	Target, Key, Reason string
	Limit               int // maximum number of items; at least 1
}

// parseParameters parses a query string in which each allowed parameter can appear once. Unknown parameters are errors,
// so that a typo does not return an unfiltered list.
func parseParameters(raw string, allowed ...string) (url.Values, error) {
	params, err := url.ParseQuery(raw)
	if err != nil {
		return nil, errors.New("invalid query; it must look like ?target=NAME&limit=20")
	}
	for name, values := range params {
		switch {
		case len(allowed) == 0:
			return nil, fmt.Errorf("unknown parameter %.100q; this path has no parameters", name)
		case !slices.Contains(allowed, name):
			return nil, fmt.Errorf("unknown parameter %.100q; supported parameters: %s", name, strings.Join(allowed, ", "))
		case len(values) > 1:
			return nil, fmt.Errorf("parameter %s must not be repeated", name)
		}
	}
	return params, nil
}

// parseQuery uses maxLimit as both the default and the maximum of the limit.
func parseQuery(raw string, maxLimit int, allowed ...string) (Query, error) {
	params, err := parseParameters(raw, allowed...)
	if err != nil {
		return Query{}, err
	}
	q := Query{Target: params.Get("target"), Key: params.Get("key"), Reason: params.Get("reason"), Limit: maxLimit}
	if params.Has("limit") {
		limit, err := strconv.Atoi(params.Get("limit"))
		if err != nil || limit < 1 || limit > maxLimit {
			return Query{}, fmt.Errorf("limit must be a number from 1 to %d, got %.100q", maxLimit, params.Get("limit"))
		}
		q.Limit = limit
	}
	return q, nil
}

func matches(filter, value string) bool { return filter == "" || filter == value }

// filterItems returns up to limit matching items, never nil, and the number of further matches.
func filterItems[T any](items []T, limit int, include func(*T) bool) (found []T, more int) {
	found = []T{}
	for i := range items {
		if !include(&items[i]) {
			continue
		}
		if len(found) == limit {
			more++
		} else {
			found = append(found, items[i])
		}
	}
	return found, more
}
