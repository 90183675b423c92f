package server

import (
	"errors"
	"fmt"
	"net/url"
	"slices"
	"strconv"
	"strings"
)

// maxItems is how many items a debug answer has at most.
const maxItems = 10000

// A Query is what a debug request asks for. What is empty lets all through.
type Query struct {
	Target, Key, Reason string
	find                string // in any field, in upper or lower case
	Limit               int    // at least 1
}

// parseQuery reads the query of a request, which may have these parameters; most is the highest limit, and the one
// where none is given. Whoever mistypes a parameter must not read an unfiltered list as a filtered one.
func parseQuery(raw string, most int, allowed ...string) (Query, error) {
	q := Query{Limit: most}
	values, err := url.ParseQuery(raw)
	if err != nil {
		return q, errors.New("the query cannot be read; it must look like ?target=NAME&limit=20")
	}
	for name, given := range values {
		switch {
		case len(allowed) == 0:
			return q, fmt.Errorf("unknown parameter %.100q; there are none here", name)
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
		if err != nil || limit < 1 || limit > most {
			return q, fmt.Errorf("limit must be a number from 1 to %d, got %.100q", most, values.Get("limit"))
		}
		q.Limit = limit
	}
	return q, nil
}

// matches reports whether a value is what was asked for, or nothing was.
func matches(asked, value string) bool { return asked == "" || asked == value }

// pick are the items that are wanted, limit at most, and how many more there are. Never nil, so that its JSON is a
// list.
func pick[T any](items []T, limit int, wanted func(*T) bool) (found []T, more int) {
	found = []T{}
	for i := range items {
		switch {
		case !wanted(&items[i]):
		case len(found) == limit:
			more++
		default:
			found = append(found, items[i])
		}
	}
	return found, more
}
