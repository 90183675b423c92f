package server

import (
	"strings"
	"testing"
)

// TestQueryErrors verifies the error message for each kind of invalid query string. The maximum limit is maxDecisions,
// which is 1000.
func TestQueryErrors(t *testing.T) {
	for query, want := range map[string]string{
		"limit=abc":        "limit must be a number from 1 to 1000",
		"limit=0":          "limit must be a number from 1 to 1000",
		"limit=-1":         "limit must be a number from 1 to 1000",
		"limit=1001":       "limit must be a number from 1 to 1000",
		"limit=":           "limit must be a number from 1 to 1000",
		"node=n1":          "supported parameters: target, key, reason, limit",
		"Key=n1":           "supported parameters: target, key, reason, limit",
		"key=n1&key=n2":    "parameter key must not be repeated",
		"key=%zz":          "invalid query",
		"limit=1;limit=2":  "invalid query",
		"=":                "supported parameters: target, key, reason, limit",
		"limit=1&limit=99": "parameter limit must not be repeated",
	} {
		_, err := parseQuery(query, maxDecisions, allParameters...)
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("?%s: got %v, want an error with %q", query, err, want)
		}
	}

	// The message quotes an unknown parameter, but must not echo a long one in full.
	longName := "x" + strings.Repeat("%00", 5000)
	_, err := parseQuery(longName, maxDecisions, allParameters...)
	if err == nil || len(err.Error()) > 1000 {
		t.Errorf("long parameter name: got error %.2000v, want one of at most 1000 bytes", err)
	}
}

// TestQueryWithoutParameters verifies that an endpoint that has no parameters accepts only an empty query string.
func TestQueryWithoutParameters(t *testing.T) {
	const maxLimit = 1
	if _, err := parseQuery("", maxLimit); err != nil {
		t.Error(err)
	}

	_, err := parseQuery("key=n1", maxLimit)
	if err == nil || !strings.Contains(err.Error(), "this path has no parameters") {
		t.Errorf("got %v, want an error about the unknown parameter", err)
	}
}
