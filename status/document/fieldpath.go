package document

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/util/validation/field"
)

// FieldPath identifies a nested field. For example, status.nodes is {"status", "nodes"}. Segments with special
// characters use brackets, as in metadata.annotations[example.com/node]. List indexes are not supported.
type FieldPath []string

// ParseFieldPath parses the text form of a FieldPath: a plain name, followed by any number of ".name" and "[name]"
// segments. Character positions in errors start at 1.
func ParseFieldPath(text string) (FieldPath, error) {
	if text == "" {
		return nil, errors.New("is empty; write a path such as status.nodes")
	}
	var path FieldPath
	for rest := text; rest != ""; {
		position := len(text) - len(rest) + 1
		isFirst := len(path) == 0
		var segment string
		var err error
		switch {
		case rest[0] == '[':
			segment, rest, err = cutBracketedSegment(rest, position)
			if err == nil && isFirst {
				err = errors.New("starts with a bracket; the first segment must be a plain name")
			}
		case isFirst:
			segment, rest, err = cutPlainSegment(rest, position)
		case rest[0] == '.':
			segment, rest, err = cutPlainSegment(rest[1:], position+1)
		default:
			err = fmt.Errorf("a dot or a bracket is missing before character %d", position)
		}
		if err != nil {
			return nil, fmt.Errorf("%q: %w", text, err)
		}
		path = append(path, segment)
	}
	return path, nil
}

// cutBracketedSegment splits text, which starts with "[", into the segment between the brackets and the text after
// them. position is where text starts in the whole path, for error messages.
func cutBracketedSegment(text string, position int) (segment, rest string, err error) {
	segment, rest, closed := strings.Cut(text[1:], "]")
	switch {
	case !closed:
		return "", "", fmt.Errorf("the bracket at character %d is not closed", position)
	case segment == "":
		return "", "", fmt.Errorf("nothing between the brackets at character %d", position)
	case segment == "*": // any other segment with an asterisk can be a real key, such as *.example.com
		return cutPlainSegment(segment, position+1) // for its error
	case strings.ContainsAny(segment, `"'`):
		return "", "", fmt.Errorf("the segment in brackets at character %d needs no quotes", position)
	}
	return segment, rest, nil
}

// cutPlainSegment splits text before its first dot or bracket, and validates the first part as a plain name. position
// is where text starts in the whole path, for error messages.
func cutPlainSegment(text string, position int) (segment, rest string, err error) {
	end := strings.IndexAny(text, ".[]")
	if end < 0 {
		end = len(text)
	}
	segment, rest = text[:end], text[end:]

	if segment == "" {
		return "", "", fmt.Errorf("a name is missing at character %d", position)
	}
	if i := strings.IndexByte(segment, '*'); i >= 0 {
		return "", "", fmt.Errorf("character %d is a wildcard, which is not supported; list each path separately", position+i)
	}
	if i := strings.IndexFunc(segment, needsBrackets); i >= 0 {
		return "", "", fmt.Errorf("character %d is not allowed in a plain name; put the segment in brackets", position+i)
	}
	return segment, rest, nil
}

// needsBrackets reports whether r is valid only in a bracketed segment.
func needsBrackets(r rune) bool {
	isLetter := (r >= 'a' && r <= 'z') || (r >= 'A' && r <= 'Z')
	isDigit := r >= '0' && r <= '9'
	return !isLetter && !isDigit && r != '-' && r != '_' && r != '$'
}

// UnmarshalText implements encoding.TextUnmarshaler. In addition to the syntax of ParseFieldPath, it accepts "." for the
// empty path, which selects a value itself.
func (p *FieldPath) UnmarshalText(text []byte) (err error) {
	if string(text) == "." {
		*p = FieldPath{}
		return nil
	}
	*p, err = ParseFieldPath(string(text))
	return err
}

// MarshalText implements encoding.TextMarshaler.
func (p FieldPath) MarshalText() ([]byte, error) {
	if len(p) == 0 {
		return []byte("."), nil
	}
	return []byte(p.String()), nil
}

// Validate checks that the path has a text form. A nil or empty path is valid.
func (p FieldPath) Validate(fldPath *field.Path) field.ErrorList {
	if parsed, _ := ParseFieldPath(p.String()); !slices.Equal(parsed, p) {
		return field.ErrorList{field.Invalid(fldPath, []string(p), "must have one field name per segment")}
	}
	return nil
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
