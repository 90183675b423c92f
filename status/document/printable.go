package document

import (
	"fmt"
	"strings"
	"unicode"
	"unicode/utf16"
	"unicode/utf8"
)

// Printable escapes control characters, line breaks, bidirectional marks and unusual spaces as \uXXXX, for output to a
// terminal. It replaces invalid UTF-8, and preserves the meaning of compact JSON.
func Printable(text string) string { return escape(text, unicode.IsPrint) }

// PrintableASCII is like Printable, but escapes all other characters too. JSON then keeps its meaning in any code page, such as the
// one with which Windows PowerShell decodes the output of a program before it saves that.
func PrintableASCII(text string) string {
	return escape(text, func(r rune) bool { return r >= ' ' && r <= '~' })
}

func escape(text string, keep func(rune) bool) string {
	if utf8.ValidString(text) && !strings.ContainsFunc(text, func(r rune) bool { return !keep(r) }) {
		return text
	}
	var b strings.Builder
	for _, r := range text {
		if keep(r) {
			b.WriteRune(r)
			continue
		}
		// As in JSON, a rune above U+FFFF is written as a surrogate pair.
		for _, unit := range utf16.AppendRune(nil, r) {
			fmt.Fprintf(&b, `\u%04x`, unit)
		}
	}
	return b.String()
}
