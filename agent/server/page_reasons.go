package server

import (
	"cmp"
	"net/http"

	"github.com/unstale/unstale/docs"
)

// sendReasons sends the page that explains a reason or a state; all of them where none is asked for.
func sendReasons(w http.ResponseWriter, node, word string) {
	var m markup
	m.begin(cmp.Or(word, "Reasons"), node)
	m.add(`<nav aria-label="Pages"><a href="./">What it does</a> <a href="reasons">All reasons and states</a></nav>
</header>
<main id="main" tabindex="-1">
`)
	rows := docs.Explain(word)
	switch {
	case word == "":
		for _, p := range docs.Reasons() {
			m.reasonsPart(&p)
		}
	case len(rows) == 0:
		m.add(`<p class="note">There is no reason or state “%v”.`, word)
		for i, similar := range docs.Similar(word) {
			m.add("%v", map[bool]string{true: " Did you mean ", false: " or "}[i == 0])
			m.link(queryOf("reasons", "reason", similar), similar)
		}
		m.add("</p>\n")
	default:
		m.add("<h2>%v</h2>\n", rows[0].Word)
		for _, row := range rows {
			m.add("<article>\n<h3>%v <small>%v</small></h3>\n<p>", row.Heading, row.About)
			if m.markdown(row.Meaning); row.Advice != "" {
				m.add("</p>\n<p><b>What to do:</b> ")
				m.markdown(row.Advice)
			}
			m.add("</p>\n</article>\n")
		}
		m.add("<p>")
		m.find(rows[0].Word, "Where it is now")
		m.add("</p>\n")
	}
	m.send(w)
}

// reasonsPart writes one part of docs/reasons.md.
func (m *markup) reasonsPart(p *docs.Part) {
	if p.Begins {
		m.add("<h2>%v</h2>\n", p.Heading)
	}
	for _, text := range p.Text {
		m.add("<p>")
		m.markdown(text)
		m.add("</p>\n")
	}
	if len(p.Columns) == 0 {
		return
	}
	class := "reasons"
	if len(p.Columns) == 2 {
		class = "states"
	}
	m.add(`<table class="%v">`+"\n<thead><tr>", class)
	for _, column := range p.Columns {
		m.add("<th>%v</th>", column)
	}
	m.add("</tr></thead>\n<tbody>\n")
	for _, row := range p.Rows {
		m.add("<tr>")
		if row.About != "" {
			m.add("<td>%v</td>", row.About)
		}
		m.add("<td>")
		m.link(queryOf("reasons", "reason", row.Word), row.Word)
		m.add("</td><td>")
		m.markdown(row.Meaning)
		if m.add("</td>"); row.Advice != "" {
			m.add(`<td data-label="what to do:">`)
			m.markdown(row.Advice)
			m.add("</td>")
		}
		m.add("</tr>\n")
	}
	m.add("</tbody>\n</table>\n")
}
