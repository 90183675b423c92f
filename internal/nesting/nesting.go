// Package nesting measures the depth of JSON without decoding it.
package nesting

// Exceeds reports whether valid JSON has more than limit levels of maps and lists.
func Exceeds(text []byte, limit int) bool {
	depth, inString := 0, false
	for i := 0; i < len(text) && depth <= limit; i++ {
		switch c := text[i]; {
		case c == '\\':
			i++
		case c == '"':
			inString = !inString
		case inString:
		case c == '{' || c == '[':
			depth++
		case c == '}' || c == ']':
			depth--
		}
	}
	return depth > limit
}
