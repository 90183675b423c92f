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

// Query filters a debug response. Empty fields match everything.
type Query struct {
	Target, Key, Reason string
	find                string // case-insensitive search in all fields
	Limit               int    // at least 1
}

// parseQuery parses a query string. maxCount is the default and maximum limit. Unknown parameters are errors, so that a
// typo does not return an unfiltered list.
func parseQuery(raw string, maxCount int, allowed ...string) (Query, error) {
	q := Query{Limit: maxCount}
	values, err := url.ParseQuery(raw)
	if err != nil {
		return q, errors.New("invalid query; it must look like ?target=NAME&limit=20")
	}
	for name, given := range values {
		switch {
		case len(allowed) == 0:
			return q, fmt.Errorf("unknown parameter %.100q; this path has no parameters", name)
		case !slices.Contains(allowed, name):
			return q, fmt.Errorf("unknown parameter %.100q; allowed are %s", name, strings.Join(allowed, ", "))
		case len(given) > 1:
			return q, fmt.Errorf("parameter %s is given %d times; give it once", name, len(given))
		}
	}
	q.Target, q.Key, q.Reason = values.Get("target"), values.Get("key"), values.Get("reason")
	q.find = values.Get("find")
	if values.Has("limit") {
		limit, err := strconv.Atoi(values.Get("limit"))
		if err != nil || limit < 1 || limit > maxCount {
			return q, fmt.Errorf("limit must be a number from 1 to %d, got %.100q", maxCount, values.Get("limit"))
		}
		q.Limit = limit
	}
	return q, nil
}

// matches reports whether the filter is empty or equals value.
func matches(filter, value string) bool { return filter == "" || filter == value }

// filterItems returns up to limit matching items, and the number of further matches. The slice is never nil.
func filterItems[T any](items []T, limit int, include func(*T) bool) (found []T, more int) {
	found = []T{}
	for i := range items {
		switch {
		case !include(&items[i]):
		case len(found) == limit:
			more++
		default:
			found = append(found, items[i])
		}
	}
	return found, more
}
