package server

import (
	"strings"
	"testing"
)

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
		if _, err := parseQuery(query, maxDecisions, allParameters...); err == nil ||
			!strings.Contains(err.Error(), want) {
			t.Errorf("?%s: got %v, want an error with %q", query, err, want)
		}
	}
	if _, err := parseQuery("x"+strings.Repeat("%00", 5000), maxDecisions, allParameters...); err == nil ||
		len(err.Error()) > 1000 {
		t.Errorf("long parameter name: got error %.2000v, want one of at most 1000 bytes", err)
	}
}

func TestQueryWithoutParameters(t *testing.T) {
	if _, err := parseQuery("", 1); err != nil {
		t.Error(err)
	}
	if _, err := parseQuery("key=n1", 1); err == nil || !strings.Contains(err.Error(), "this path has no parameters") {
		t.Errorf("got %v, want an error about the unknown parameter", err)
	}
}
