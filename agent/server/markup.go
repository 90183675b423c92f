package server

import (
	"fmt"
	"html"
	"net/http"
	"net/url"
	"regexp"
	"strings"
)

// A markup is HTML that is being written. The formats are constants with the tags; the arguments are escaped, so
// whatever others say stands on the page as text. Attributes must be in double quotes.
//
// html/template would do the same, and keeps 5 MB of code that nobody calls in each agent: it calls methods by their
// names, so the linker leaves out none.
type markup struct{ text strings.Builder }

func (m *markup) add(format string, args ...any) {
	for i, arg := range args {
		if own, is := arg.(safe); is {
			args[i] = string(own)
		} else {
			args[i] = html.EscapeString(strings.ToValidUTF8(fmt.Sprint(arg), "�"))
		}
	}
	if len(args) == 0 {
		m.text.WriteString(format)
		return
	}
	fmt.Fprintf(&m.text, format, args...)
}

// safe is HTML that this package has made, with all in it escaped.
type safe string

// part returns as safe what is written to a markup of its own.
func part(write func(*markup)) safe {
	var m markup
	write(&m)
	return safe(m.text.String())
}

// queryOf returns a link to a page of this agent, with one parameter.
func queryOf(page, parameter string, value any) string {
	return page + "?" + parameter + "=" + url.QueryEscape(fmt.Sprint(value))
}

func (m *markup) link(to string, text any) { m.add(`<a href="%v">%v</a>`, to, text) }

// find links a word to all that this agent knows of it.
func (m *markup) find(word, text any) { m.link(queryOf("./", "find", word), text) }

func (m *markup) time(at moment) {
	if at.Known() {
		m.add(`<time datetime="%v" title="%[1]v">%v</time>`, at.Exact(), at)
	}
}

// linkPattern is a link in Markdown.
var linkPattern = regexp.MustCompile(`\[([^]]*)\]\([^)]*\)`)

// markdown writes text and `code`. Of a link only the text stays; other Markdown is left as it is.
func (m *markup) markdown(text string) {
	for i, text := range strings.Split(text, "`") {
		switch {
		case i%2 == 1:
			m.add("<code>%v</code>", text)
		default:
			m.add("%v", linkPattern.ReplaceAllString(text, "$1"))
		}
	}
}

// begin writes a page up to its heading. The caller closes the header.
func (m *markup) begin(title, node string) {
	m.add(`<!doctype html>
<html lang="en">
<head>
<meta charset="utf-8" />
<meta name="viewport" content="width=device-width, initial-scale=1" />
<meta name="color-scheme" content="light dark" />
<title>%v · unstale</title>
<link rel="icon" href="icon.svg" />
<link rel="stylesheet" href="page.css" />
<script src="page.js" defer=""></script>
</head>
<body>
<a class="skip" href="#main">To the content</a>
<header>
<h1>unstale <span>on %v</span></h1>
`, title, node)
}

// pagePolicy lets a browser load what this agent serves, and nothing else; scripts and styles only from files.
const pagePolicy = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; " +
	"form-action 'self'; base-uri 'none'; frame-ancestors 'none'"

// send ends the page and sends it as a whole, so that a slow client holds up nothing but its own connection.
func (m *markup) send(w http.ResponseWriter) {
	m.add("</main>\n</body>\n</html>\n")
	w.Header().Set("Content-Type", "text/html; charset=utf-8")
	w.Header().Set("Content-Security-Policy", pagePolicy)
	w.Header().Set("Referrer-Policy", "no-referrer")
	_, _ = w.Write([]byte(m.text.String())) // an error here is a client that went away
}
