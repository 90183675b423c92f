package server

import (
	"cmp"
	"embed"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/verdict"
)

//go:embed page
var pageFiles embed.FS

// servePages serves what people look at: the page, the explanations of reasons, and the files that both need.
func servePages(mux *http.ServeMux, v *View) {
	mux.HandleFunc("/{$}", func(w http.ResponseWriter, r *http.Request) {
		q, err := parseQuery(r.URL.RawQuery, 1, "find")
		if err != nil {
			http.Error(w, err.Error(), http.StatusBadRequest)
			return
		}
		newPageData(v, q.find, time.Now()).write(w)
	})
	for name, kind := range map[string]string{"page.css": "text/css", "page.js": "text/javascript",
		"icon.svg": "image/svg+xml"} {
		mux.HandleFunc("/"+name, func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("Content-Type", kind+"; charset=utf-8")
			http.ServeFileFS(w, r, pageFiles, "page/"+name)
		})
	}
}

// write sends the page: a summary of the whole cluster, but in a search, then what this agent does and knows.
func (p *pageData) write(w http.ResponseWriter) {
	var m markup
	m.begin(p.Node, p.Node)
	m.add(`<form role="search" action="./">
<label for="find">Node, key, address, target or reason</label>
<input id="find" name="find" type="search" value="%v" maxlength="253" autocomplete="off" spellcheck="false" />
<button>Find</button>`, p.Find)
	top := ""
	if p.Find != "" {
		top = "./"
		m.add(` <a href="./">Show all</a>`)
	}
	m.add(`
</form>
<nav aria-label="Parts"><a href="%v#targets">Targets</a> <a href="%[1]v#decisions">Decisions</a> `+
		`<a href="%[1]v#released-ips">Released IPs</a> <a href="%[1]v#members">Members</a> `+
		`<a href="`+reasonsURL+`">Reasons</a></nav>
</header>
<main id="main" tabindex="-1">
`, top)
	if p.Find == "" {
		p.writeAnswer(&m)
	}
	p.writeStatus(&m)
	if p.Find != "" {
		m.add(`<p class="note">`)
		if p.Found() {
			m.add("All with “%v” in it that this agent knows.", p.Find)
		} else {
			m.add("This agent knows nothing with “%v” in it. Perhaps no target covers it.", p.Find)
		}
		m.add(` Of the <a href="./#targets">targets</a> that other agents own, their pages say more.</p>` + "\n")
	}
	p.writeTargets(&m)
	p.writeDecisions(&m)
	p.writeReleasedIPs(&m)
	p.Members.write(&m, p.Find != "")
	m.send(w)
}

// section begins a part of the page, if there is something in it or nothing was searched for.
func (p *pageData) section(m *markup, id, title string, some bool) bool {
	if !some && p.Find != "" {
		return false
	}
	m.add(`<section id="%v" aria-labelledby="%[1]v-title">
<h2 id="%[1]v-title">%v</h2>
`, id, title)
	return true
}

// writeAnswer says what the whole cluster has: how much is stale and where, what was removed, and what is wrong.
func (p *pageData) writeAnswer(m *markup) {
	stale, removed := 0, int64(0)
	var where, wrong []*pageTarget
	for i := range p.Targets {
		t := &p.Targets[i]
		removed += t.Removed
		if t.Stale > 0 {
			stale, where = stale+t.Stale, append(where, t)
		}
		if t.rank() < 2 {
			wrong = append(wrong, t)
		}
	}
	slices.SortStableFunc(where, func(a, b *pageTarget) int { return cmp.Compare(b.Stale, a.Stale) })
	m.add(`<section aria-label="The cluster">` + "\n" + `<p class="answer">`)
	switch {
	case len(p.Targets) == 0:
		m.add("No target is configured in the cluster.")
	case stale == 0:
		m.add("Nothing is stale.")
	default:
		m.add("<b>%v stale</b>: ", stale)
		for i, t := range where {
			if i > 0 {
				m.add(", ")
			}
			m.add("%v in ", t.Stale)
			m.find(t.Target.Target, t.Target.Target)
		}
		m.add(".")
	}
	if removed > 0 {
		m.add(" %v removed so far.", removed)
	}
	m.add("</p>\n")
	for _, t := range wrong {
		m.add(`<p class="note bad"><b>%v:</b> %v</p>`+"\n", t.Target.Target, cmp.Or(t.Message, t.State))
	}
	m.add("</section>\n")
}

// writeStatus says how this agent is.
func (p *pageData) writeStatus(m *markup) {
	s := &p.Status
	m.add(`<section aria-label="This agent">` + "\n" + `<dl class="facts">` + "\n")
	fact := func(name string, value any) { m.add("<div><dt>%v</dt><dd>%v</dd></div>\n", name, value) }
	yes := func(is bool, good, bad string) any {
		if is {
			return good
		}
		return part(func(m *markup) { m.add(`<b class="bad">%v</b>`, bad) })
	}
	fact("ready", yes(s.Ready, "yes", "no"))
	fact("election", yes(s.Eligible, "eligible", "ineligible"))
	fact("mode", part(func(m *markup) {
		if m.add("%v", s.Mode); s.Mode == status.Report {
			m.add(" <small>removes nothing</small>")
		}
	}))
	fact("members", s.Members)
	fact("owns", part(func(m *markup) { m.add("%v <small>resources</small>", s.OwnedResources) }))
	fact("role", s.Role)
	fact("version", s.Version)
	fact("configuration", s.Config)
	fact("runs for", short(time.Duration(s.Uptime)))
	m.add(`<div><dt>as of</dt><dd id="fresh">`)
	m.time(p.Now)
	m.add(" <small>UTC</small></dd></div>\n</dl>\n")
	for _, c := range s.Conditions {
		if c.OK && c.Message == "" {
			continue
		}
		class := "note"
		if !c.OK || c.Name == ConfigurationCondition {
			class = "note bad"
		}
		m.add(`<p class="%v"><b>%v:</b> %v</p>`+"\n", class, c.Name, c.Message)
	}
	m.add("</section>\n")
}

func (p *pageData) writeTargets(m *markup) {
	if !p.section(m, "targets", "Targets", len(p.Targets) > 0) {
		return
	}
	if len(p.Targets) == 0 {
		m.add("<p>None is configured.</p>\n</section>\n")
		return
	}
	m.add(`<table class="targets">
<thead><tr><th>target</th><th>state</th><th>owner</th><th class="number">entries</th><th class="number">stale</th>` +
		`<th>last sweep</th></tr></thead>
<tbody>
`)
	var missing []string // what the cluster lacks needs no row each, unless somebody looks for it
	for i := range p.Targets {
		if t := &p.Targets[i]; t.State == string(status.NotInstalled) && p.Find == "" {
			missing = append(missing, t.Target.Target)
		} else {
			t.writeRow(m)
		}
	}
	m.add("</tbody>\n</table>\n")
	if len(missing) > 0 {
		m.add("<p><small>Not installed in this cluster: %v.</small></p>\n", strings.Join(missing, ", "))
	}
	for i := range p.Targets {
		if t := &p.Targets[i]; len(t.Findings) > 0 {
			t.writeFindings(m)
		}
	}
	m.add("</section>\n")
}

func (t *pageTarget) writeRow(m *markup) {
	m.add("<tr><td>")
	m.find(t.Target.Target, t.Target.Target)
	m.add(" <small>%v, %v, %v", t.Resource, t.Kind, t.Mode)
	if t.GracePeriod != 0 {
		m.add(", grace %v", short(time.Duration(t.GracePeriod)))
	}
	m.add("</small></td>\n<td>")
	if t.State != "" {
		m.add(`<a class="state %v" href="%v">%[1]v</a> `, t.State, reasonURL(string(t.State)))
	}
	m.add("<small>%v", t.Message)
	if len(t.StaleNames) > 0 {
		m.add(" Stale: %v.", strings.Join(t.StaleNames, ", "))
	}
	m.add(`</small></td>` + "\n" + `<td data-label="owner">`)
	switch {
	case t.Mine:
		m.add("this agent")
	case len(t.Owners) > 0:
		for i, owner := range t.Owners {
			if i > 0 {
				m.add(", ")
			}
			m.find(owner, owner)
		}
	default:
		m.add(`<b class="bad">nobody</b>`)
	}
	var entries, stale any = "", ""
	if t.State != "" {
		entries, stale = t.Entries, t.Stale
	}
	m.add(`</td>`+"\n"+`<td class="number" data-label="entries">%v</td><td class="number" data-label="stale">%v</td>`+
		`<td data-label="last sweep">`, entries, stale)
	m.time(t.Looked)
	m.add("</td></tr>\n")
}

// writeFindings shows the entries that need a look, each on its way from first seen to removed.
func (t *pageTarget) writeFindings(m *markup) {
	m.add("<article>\n<h3>%v</h3>\n", t.Target.Target)
	if len(t.Reasons) > 0 {
		m.add(`<p class="counts">`)
		for i, r := range t.Reasons {
			if i > 0 {
				m.add(" · ")
			}
			m.find(r.Reason, part(func(m *markup) {
				m.add(`%v <span class="%v">%[2]v</span> %v`, r.Count, r.Verdict, r.Reason)
			}))
		}
		m.add("</p>\n")
	}
	m.add(`<table class="keys">
<thead><tr><th>key</th><th>first seen → grace → removed</th><th>decision</th></tr></thead>
<tbody>
`)
	for i := range t.Findings {
		f := &t.Findings[i]
		m.add("<tr><td><b>%v</b> <small>%v %v</small></td>\n<td>", f.Key, f.Resource, f.Path)
		if f.First.Known() {
			f.writeWay(m)
		}
		m.add("</td>\n<td>")
		m.verdict(&f.Finding)
		m.add(" <small>%v</small></td></tr>\n", f.Message)
	}
	m.add("</tbody>\n</table>\n")
	if t.MoreFindings > 0 {
		m.add(`<p class="more">%v more: search for one, or see <a href="%v">all as JSON</a>.</p>`+"\n", t.MoreFindings,
			queryOf("debug/targets", "target", t.Target.Target))
	}
	m.add("</article>\n")
}

func (f *pageFinding) writeWay(m *markup) {
	m.add(`<span class="way">`)
	m.time(f.First)
	line, class := f.Line, func(passed bool) safe {
		if passed {
			return ` class="passed"`
		}
		return ""
	}
	if f.Removed {
		line = 2 * graceLine
	}
	m.add(`<svg viewBox="0 0 90 10" aria-hidden="true"><path d="M5 5h80"/><path class="passed" d="M5 5h%v"/>`+
		`<circle class="passed" cx="5" cy="5" r="4"/><circle%v cx="45" cy="5" r="4"/><circle%v cx="85" cy="5" r="4"/></svg>`,
		line, class(f.Line >= graceLine), class(f.Removed))
	switch {
	case f.Removed:
		m.add("removed ")
		m.time(f.Ended)
	case f.Line < graceLine:
		m.add("in its grace")
	case f.Reported:
		m.add("only reported")
	default:
		m.add("still there")
	}
	m.add("</span> <small>grace until ")
	m.time(f.Over)
	m.add(", %v</small>", f.Says)
}

func (m *markup) verdict(f *verdict.Finding) {
	word := string(f.Verdict)
	if f.Removed {
		word = "Removed"
	}
	m.add(`<span class="verdict %v">%v</span> `, f.Verdict, word)
	m.link(reasonURL(string(f.Reason)), f.Reason)
}

func (p *pageData) writeDecisions(m *markup) {
	if !p.section(m, "decisions", "Decisions", len(p.Decisions) > 0) {
		return
	}
	if len(p.Decisions) == 0 {
		m.add("<p>This agent has decided nothing yet that is worth telling. Only a target's owner decides on it.</p>\n")
	} else {
		m.add(`<table class="decisions">
<thead><tr><th>when</th><th>target</th><th>key</th><th>decision</th></tr></thead>
<tbody>
`)
		for _, d := range p.Decisions {
			m.add("<tr><td>")
			m.time(d.Made)
			m.add("</td><td>")
			m.find(d.Target, d.Target)
			m.add(" <small>%v</small></td><td><b>%v</b> <small>%v</small></td><td>", d.Resource, d.Key, d.Path)
			m.verdict(&d.Finding)
			m.add(" <small>%v</small></td></tr>\n", d.Message)
		}
		m.add("</tbody>\n</table>\n")
	}
	if p.MoreDecisions > 0 {
		m.add(`<p class="more">%v older ones: search, or see <a href="debug/decisions">all as JSON</a>.</p>`+"\n",
			p.MoreDecisions)
	}
	m.add("</section>\n")
}

func (p *pageData) writeReleasedIPs(m *markup) {
	if !p.section(m, "released-ips", "Addresses that pods have lost", len(p.ReleasedIPs) > 0) {
		return
	}
	if len(p.ReleasedIPs) == 0 {
		m.add("<p>None, as far as this agent cleans kernel tables.</p>\n")
	} else {
		m.add(`<table class="decisions">
<thead><tr><th>lost</th><th>address</th><th>pod</th><th>entries of kernel tables</th></tr></thead>
<tbody>
`)
		for i := range p.ReleasedIPs {
			p.ReleasedIPs[i].writeRow(m)
		}
		m.add("</tbody>\n</table>\n")
	}
	if p.MoreReleasedIPs > 0 {
		m.add(`<p class="more">%v more: search, or see <a href="debug/released-ips">all as JSON</a>.</p>`+"\n",
			p.MoreReleasedIPs)
	}
	m.add("</section>\n")
}

func (l *pageReleasedIP) writeRow(m *markup) {
	m.add("<tr><td>")
	m.time(l.Lost)
	m.add("</td><td><b>%v</b> <small>%v</small></td><td>%v <small>%v</small></td>\n<td>", l.IP, l.Reason,
		l.Pod.Name,
		l.Pod.Namespace)
	for _, t := range l.Tables {
		m.add("<div>")
		m.find(t.Target, t.Target)
		m.add(": ")
		if t.Removed > 0 {
			m.add("%v removed", t.Removed)
		}
		if t.Removed > 0 && t.Kept > 0 {
			m.add(", ")
		}
		if t.Kept > 0 {
			m.add("%v kept", t.Kept)
		}
		m.add(" ")
		m.link(reasonURL(string(t.Reason)), t.Reason)
		m.add(" <small>%v</small></div>", t.Message)
	}
	if l.Pending {
		m.add("<small>its entries may still be there</small>")
	}
	m.add("</td></tr>\n")
}

// write shows the agents, or those that were searched for.
func (p *pageMembers) write(m *markup, searched bool) {
	if searched && len(p.Found) == 0 {
		return
	}
	m.add(`<section id="members" aria-labelledby="members-title">` + "\n" + `<h2 id="members-title">Members</h2>` +
		"\n")
	defer m.add("</section>\n")
	if searched {
		m.add("<table>\n<thead><tr><th>node</th><th>address</th><th>version</th></tr></thead>\n<tbody>\n")
		for _, one := range p.Found {
			m.add("<tr><td><b>%v</b> <small>%v</small> ", one.Name, one.Why)
			m.time(one.Left)
			m.add(`</td><td>%v</td><td data-label="version">%v <small>%v</small></td></tr>`+"\n", one.Address,
				one.Version,
				one.Role)
		}
		m.add("</tbody>\n</table>\n")
		return
	}
	m.add("<p>%v live agents", p.Alive)
	if p.Departed > 0 {
		m.add(", %v left or died within a day", p.Departed)
	}
	m.add(".")
	for i, v := range p.Versions {
		m.add("%v%v (%v)", map[bool]string{true: " Versions: ", false: ", "}[i == 0], v.Version, v.Count)
	}
	m.add("</p>\n")
	if len(p.Odd) > 0 {
		m.add(`<ul class="odd">` + "\n")
		for _, one := range p.Odd {
			m.add("<li>")
			m.find(one.Name, one.Name)
			m.add(" %v ", one.Why)
			m.time(one.Left)
			m.add("</li>\n")
		}
		m.add("</ul>\n")
	}
	if p.MoreOdd > 0 {
		m.add(`<p class="more">%v more: see <a href="debug/members">all as JSON</a>.</p>`+"\n", p.MoreOdd)
	}
	if len(p.All) > 0 {
		p.writeNames(m)
	}
	if p.Domain != "" {
		m.add(`<p class="more">The names of all end in %v.</p>`+"\n", p.Domain)
	}
}

// writeNames writes the list of live agents, by name, which can be folded.
func (p *pageMembers) writeNames(m *markup) {
	open := safe("")
	if p.Few {
		open = ` open=""`
	}
	m.add(`<details id="all-members"%v>`+"\n<summary>", open)
	if p.MoreMembers > 0 {
		m.add("The first %v by name", len(p.All))
	} else {
		m.add("All %v by name", p.Alive)
	}
	m.add("</summary>\n" + `<ul class="names">` + "\n")
	for _, one := range p.All {
		class := safe("")
		if one.Why != "" {
			class = ` class="bad"`
		}
		m.add("<li%v>", class)
		m.find(one.Name, one.Short)
		m.add("</li>\n")
	}
	m.add("</ul>\n")
	if p.MoreMembers > 0 {
		m.add(`<p class="more">%v more: search for one, or see <a href="debug/members">all as JSON</a>.</p>`+"\n",
			p.MoreMembers)
	}
	m.add("</details>\n")
}

// reasonsURL is the published reference of reasons and states.
const reasonsURL = "https://github.com/unstale/unstale/blob/main/docs/reference/reasons.md"

func reasonURL(reason string) string { return reasonsURL + "#" + strings.ToLower(reason) }
