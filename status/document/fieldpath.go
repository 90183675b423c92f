package document

import (
	"errors"
	"fmt"
	"strings"
)

// FieldPath identifies a nested field. For example, status.nodes is {"status", "nodes"}. Segments with special
// characters use brackets, as in metadata.annotations[example.com/node]. List indexes are not supported.
type FieldPath []string

// ParseFieldPath parses the text form of a FieldPath. Positions in errors start at 1.
func ParseFieldPath(text string) (FieldPath, error) {
	if text == "" {
		return nil, errors.New("is empty; write a path such as status.nodes")
	}
	var path FieldPath
	rest := text
	for first := true; rest != ""; first = false {
		position := len(text) - len(rest) + 1
		switch {
		case rest[0] == '[':
			end := strings.IndexByte(rest, ']')
			if end < 0 {
				return nil, fmt.Errorf("%q: the bracket at character %d is not closed", text, position)
			}
			if end == 1 {
				return nil, fmt.Errorf("%q: nothing between the brackets at character %d", text, position)
			}
			if strings.ContainsAny(rest[1:end], `"'`) {
				return nil, fmt.Errorf("%q: the segment in brackets at character %d needs no quotes", text, position)
			}
			if first {
				return nil, fmt.Errorf("%q: starts with a bracket; the first segment must be a plain name", text)
			}
			path = append(path, rest[1:end])
			rest = rest[end+1:]
			continue
		case rest[0] == '.' && !first:
			rest = rest[1:]
			position++
		case !first:
			return nil, fmt.Errorf("%q: a dot or a bracket is missing before character %d", text, position)
		}
		end := strings.IndexAny(rest, ".[]")
		if end < 0 {
			end = len(rest)
		}
		if end == 0 {
			return nil, fmt.Errorf("%q: a name is missing at character %d", text, position)
		}
		if wildcard := strings.IndexByte(rest[:end], '*'); wildcard >= 0 {
			return nil, fmt.Errorf("%q: character %d is a wildcard, which is not supported; list each path separately", text, position+wildcard)
		}
		if invalid := strings.IndexFunc(rest[:end], needsBrackets); invalid >= 0 {
			return nil, fmt.Errorf("%q: character %d is not allowed in a plain name; put the segment in brackets", text,
				position+invalid)
		}
		path = append(path, rest[:end])
		rest = rest[end:]
	}
	return path, nil
}

// needsBrackets reports whether r is valid only in a bracketed segment.
func needsBrackets(r rune) bool {
	isLetter := (r >= 'a' && r <= 'z') || (r >= 'A' && r <= 'Z')
	isDigit := r >= '0' && r <= '9'
	return !isLetter && !isDigit && r != '-' && r != '_' && r != '$'
}

// String returns the form that ParseFieldPath accepts.
func (p FieldPath) String() string {
	var b strings.Builder
	for i, segment := range p {
		switch {
		case i > 0 && strings.ContainsFunc(segment, needsBrackets):
			b.WriteString("[" + segment + "]")
		case i > 0:
			b.WriteString("." + segment)
		default:
			b.WriteString(segment)
		}
	}
	return b.String()
}
