package server

import (
	"encoding/xml"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/url"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/net/html"

	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/agent/kernel"
	"github.com/unstale/unstale/dataplane/podip"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/verdict"
)

// A crowd is what an agent among that many members knows, with a target of that many keys; every hundredth member has a
// problem, or is gone.
func crowd(members, keys int, now time.Time) *View {
	node := func(i int) string { return fmt.Sprintf("ip-10-0-%d-%d.eu-west-1.compute.internal", i/250, i%250) }
	var agents []Member
	var owners []Owner
	for i := range members {
		m := Member{Name: node(i), Address: fmt.Sprintf("10.0.%d.%d:7947", i/250, i%250), State: MemberAlive,
			Role: "agent", Eligible: i%100 != 7, Version: "v0.9.1", KeySet: "1a2b3c4d"}
		if i%100 == 3 {
			m.Version = "v0.9.0"
		}
		agents = append(agents, m)
		if i < 20 {
			owners = append(owners, Owner{Key: fmt.Sprintf("example.com/part-%d", i),
				Target: fmt.Sprintf("target-%d", i), Owner: m.Name})
		}
	}
	for i := range members / 100 {
		agents = append(agents, Member{Name: node(members + i), Address: "10.1.0.9:7947", State: MemberDeparted,
			Since: now.Add(-time.Duration(i+1) * time.Minute)})
	}
	report := status.ResourceReport{Name: "policy", Entries: keys}
	for i := range keys {
		f := verdict.Finding{Key: node(i), Path: "status.nodes", Verdict: verdict.Keep, Reason: verdict.AgentRunning,
			Message: "its agent is alive"}
		switch {
		case i%100 == 50:
			f.Verdict, f.Reason, f.Message, f.Since = verdict.Wait, verdict.GracePeriodActive, "a candidate for 20s of 1m0s",
				now.Add(-time.Duration(i%60)*time.Second)
		case i%1000 == 51:
			f.Reason, f.Message, f.Since = verdict.Unconfirmed,
				"cannot prove that the Node is gone: the API server answered 503: the server is currently unable to "+
					"handle the request", now.Add(-3*time.Hour)
		case i >= members:
			f.Reason, f.Message = verdict.NodeExists, "the Node exists"
		}
		report.Findings = append(report.Findings, f)
	}
	d := NewDecisionLog()
	for i := range 1000 {
		f := verdict.Finding{Key: node(i), Path: "status.nodes", Verdict: verdict.Wait, Reason: verdict.GracePeriodActive,
			Message: "a candidate for 0s of 1m0s", Since: now.Add(-10 * time.Minute)}
		if i%3 == 0 {
			f.Verdict, f.Reason, f.Message, f.Removed = verdict.Remove, verdict.NodeNotFound, "the Node is gone", true
		}
		d.Add(now.Add(time.Duration(i-1000)*time.Second), "nri-topology-aware", "", "policy", []verdict.Finding{f})
	}
	targets := []Target{{
		Target: "nri-topology-aware", Kind: "entries", Mode: status.Enforce, GracePeriod: config.Duration(time.Minute),
		Key: "config.nri/topologyawarepolicies//policy", Owners: []string{node(0)},
		State: "OK", LastSweep: now.Add(-20 * time.Second), Entries: keys, Stale: keys / 100,
		Resources: []status.ResourceReport{report},
	}, {
		Target: "noderesourcetopology", Kind: "objects", Mode: status.Report, GracePeriod: config.Duration(time.Minute),
		Key: "topology.node.k8s.io/noderesourcetopologies//", Owners: []string{node(0)},
		State:     "Forbidden",
		Message:   `cannot list noderesourcetopologies.topology.node.k8s.io: forbidden; the role needs {apiGroups: ["topology.node.k8s.io"], resources: ["noderesourcetopologies"], verbs: ["list", "delete"]}`,
		LastSweep: now.Add(-time.Minute), Resources: []status.ResourceReport{},
	}}
	for _, o := range owners {
		targets = append(targets, Target{Target: o.Target, Kind: "objects", Mode: status.Enforce,
			GracePeriod: config.Duration(time.Minute), Key: o.Key, Owners: []string{o.Owner}, Message: o.Owner +
				" owns it, and its agent knows more"})
	}
	lost := []kernel.ReleasedIP{{
		IP: "10.244.1.17", Pod: podip.PodRef{Namespace: "shop", Name: "cart-7d9f8b6c5-x2x4z", UID: "u"},
		Since: now.Add(-2 * time.Minute), Reason: "PodNotFound",
		Tables: []kernel.ReleasedIPTable{{Target: "npm-pods", Removed: 3, Reason: "PodNotFound",
			Message: "the API server no longer has the pod"}, {Target: "conntrack", Kept: 2, Reason: "PeerOnly",
			Message: "the entry is another's"}},
	}, {
		IP: "fd00::17", Pod: podip.PodRef{Namespace: "shop", Name: "cart-7d9f8b6c5-x2x4z", UID: "u"},
		Since: now.Add(-5 * time.Second), Reason: "PodNotFound", Pending: true,
	}}
	return &View{
		Node: node(0), Decisions: d,
		Conditions: func() []Condition { return []Condition{{Name: "started", OK: true}} },
		Status: func() Status {
			return Status{Version: "v0.9.1", Role: "agent", StartTime: now.Add(-50 * time.Hour),
				Uptime: config.Duration(50 * time.Hour), Config: "0123456789ab", Generation: 3, Mode: status.Enforce,
				Ready:    true,
				Eligible: true, Conditions: []Condition{{"started", true, ""},
					{"configuration", true, "the earlier one is in use: unknown field \"gracee\""}}, Members: members,
				OwnedResources: 2}
		},
		Members: func() []Member { return agents }, Owners: func() []Owner { return owners },
		Targets: func() []Target { return targets },
		ReleasedIPs: func() []kernel.ReleasedIP {
			return lost
		}, Config: func() *config.Config { return &config.Config{} },
	}
}

// get asks for a path of the debug address.
func get(t testing.TB, v *View, path string) *httptest.ResponseRecorder {
	t.Helper()
	w := httptest.NewRecorder()
	filterRequests(NewHandler(v, false)).ServeHTTP(w, httptest.NewRequestWithContext(t.Context(), http.MethodGet,
		"http://localhost"+path, nil))
	return w
}

// read takes a page apart: its links and ids. The templates write what XML is too, so that a tag that is not closed is
// found.
func read(t *testing.T, path, page string) (links []string, ids map[string]bool) {
	t.Helper()
	ids = map[string]bool{}
	decoder := xml.NewDecoder(strings.NewReader(page))
	for {
		token, err := decoder.Token()
		if errors.Is(err, io.EOF) {
			return links, ids
		}
		if err != nil {
			t.Fatalf("%s: %v", path, err)
		}
		element, is := token.(xml.StartElement)
		if !is {
			continue
		}
		for _, a := range element.Attr {
			switch name := a.Name.Local; {
			case name == "id" && ids[a.Value]:
				t.Errorf("%s: two elements have the id %s", path, a.Value)
			case name == "id":
				ids[a.Value] = true
			case name == "href" || name == "src" || name == "action":
				links = append(links, a.Value)
			case name == "style" || strings.HasPrefix(name, "on"):
				t.Errorf("%s: the browser is told to ignore %s=%q", path, name, a.Value)
			}
		}
	}
}

// Every link leads somewhere on this agent, from the first page on.
func TestAllLinksOfThePages(t *testing.T) {
	v := crowd(100, 120, time.Now())
	seen, waiting := map[string]bool{"/": true}, []string{"/"}
	for len(waiting) > 0 {
		path := waiting[0]
		waiting = waiting[1:]
		answer := get(t, v, path)
		if answer.Code != http.StatusOK {
			t.Errorf("%s: %d %s", path, answer.Code, answer.Body)
			continue
		}
		if !strings.HasPrefix(answer.Header().Get("Content-Type"), "text/html") {
			continue
		}
		if answer.Header().Get("Content-Security-Policy") != pagePolicy {
			t.Errorf("%s: a browser may load what it likes", path)
		}
		links, ids := read(t, path, answer.Body.String())
		for _, link := range links {
			to, err := url.Parse(link)
			if err != nil || to.Host != "" || to.Scheme != "" || strings.HasPrefix(link, "/") {
				t.Errorf("%s: %q leads away, or does not work behind a proxy", path, link)
				continue
			}
			if fragment := to.Fragment; fragment != "" {
				if !ids[fragment] && to.Path == "" {
					t.Errorf("%s: there is no #%s", path, fragment)
				}
				continue
			}
			next := (&url.URL{Path: "/"}).ResolveReference(to).String()
			if !seen[next] {
				seen[next] = true
				waiting = append(waiting, next)
			}
		}
	}
	if len(seen) < 150 { // each member, and each reason
		t.Errorf("only %d pages were seen", len(seen))
	}
}

// Whoever searches for a key sees why it is there, also when its node lives.
func TestWhyIsThatKeyStillThere(t *testing.T) {
	v := crowd(1000, 10000, time.Now())
	for _, test := range []struct {
		find string
		want []string
		not  string
	}{
		{"IP-10-0-0-21.", []string{"AgentRunning", "its agent is alive", "10.0.0.21:7947"}, "10.0.0.22:7947"},
		{"ip-10-0-0-51.", []string{"Unconfirmed", "the API server answered 503", "there for 3 h"}, "AgentRunning"},
		{"unconfirmed", []string{"10 <span class=\"Keep\">Keep</span> Unconfirmed"}, "AgentRunning"},
		{"10.244.1.17", []string{"cart-7d9f8b6c5-x2x4z", "3 removed", "PeerOnly"}, "fd00::17"},
		{"part-14", []string{"ip-10-0-0-14.eu-west-1.compute.internal"}, "part-16"},
		{"<script>", []string{"nothing with “&lt;script&gt;” in it"}, "<script>"},
	} {
		page := get(t, v, "/?find="+url.QueryEscape(test.find)).Body.String()
		_, body, _ := strings.Cut(page, "<body>")
		for _, want := range test.want {
			if !strings.Contains(body, want) {
				t.Errorf("%s: the page does not say %q", test.find, want)
			}
		}
		if strings.Contains(body, test.not) {
			t.Errorf("%s: the page has %q", test.find, test.not)
		}
	}
}

// What a page of a large cluster has is bounded: nobody reads more, and each agent makes it beside its work.
func TestThePageOfACrowdIsShort(t *testing.T) {
	small, large := get(t, crowd(1000, 10000, time.Now()), "/").Body.Len(),
		get(t, crowd(5000, 100000, time.Now()), "/").Body.Len()
	if small > 200<<10 || large > small+2<<10 {
		t.Errorf("it has %d bytes, and %d with many times the members and keys", small, large)
	}
}

func TestWhatAnAgentShowsBeforeItHasStarted(t *testing.T) {
	v := newView("n1")
	for _, path := range []string{"/", "/?find=n2"} {
		answer := get(t, v, path)
		if answer.Code != http.StatusOK {
			t.Errorf("%s: %d", path, answer.Code)
		}
		read(t, path, answer.Body.String())
	}
}

// What was removed a moment ago is found, though it is in no resource any more.
func TestTargetsOfThePage(t *testing.T) {
	now := time.Now()
	since := now.Add(-time.Hour)
	targets := []Target{
		{Target: "a", Key: "g/as", Owners: []string{"n1"}, State: "OK",
			Resources: []status.ResourceReport{{Name: "r", Findings: []verdict.Finding{
				{Key: "alive", Verdict: verdict.Keep, Reason: verdict.AgentRunning},
				{Key: "odd", Verdict: verdict.Keep, Reason: verdict.NoNodeName},
				{Key: "young", Verdict: verdict.Wait, Since: now}, {Key: "old", Verdict: verdict.Wait, Since: since},
				{Key: "gone", Verdict: verdict.Remove, Since: since, Removed: true}}}}},
		{Target: "b", Key: "g/bs", Owners: []string{"n1"}, State: "Forbidden"},
		{Target: "c", Key: "g/cs", Owners: []string{"n2"}, StaleNames: []string{"n7"}},
	}
	decisions := []DecisionRecord{{Time: now, Target: "a", Finding: verdict.Finding{Key: "gone", Verdict: verdict.Remove,
		Since: since, Removed: true}}}
	for search, want := range map[finder]string{
		"":      "b: a: old young odd gone c:",
		"alive": "a: alive",
		"gone":  "a: gone",
		"n7":    "c:",
		"other": "",
	} {
		var got []string
		for _, target := range pageTargets(targets, decisions, search, "n1", now) {
			got = append(got, target.Target.Target+":")
			for _, f := range target.Findings {
				got = append(got, f.Key)
			}
		}
		if text := strings.Join(got, " "); text != want {
			t.Errorf("%q: got %s, want %s", search, text, want)
		}
	}
}

// What only the mode keeps is told from what is still in its grace; an object is found by its name as well as by its
// node's.
func TestThePageOfATargetInModeReport(t *testing.T) {
	v, now := newView("n1"), time.Now()
	v.Targets = func() []Target {
		return []Target{{Target: "a", Kind: "objects", Mode: status.Report, Owners: []string{"n1"}, State: "OK",
			Resources: []status.ResourceReport{
				{Name: "speaker-n7", Findings: []verdict.Finding{{Key: "n7", Verdict: verdict.Remove,
					Reason: verdict.NodeNotFound,
					Since:  now.Add(-time.Hour)}}},
				{Name: "speaker-n8", Findings: []verdict.Finding{{Key: "n8", Verdict: verdict.Keep,
					Reason: verdict.NodeExists}}},
			}}}
	}
	for find, want := range map[string]string{"": "only reported", " speaker-n7\n": "only reported",
		"speaker-n8": "NodeExists"} {
		if page := get(t, v, "/?find="+url.QueryEscape(find)).Body.String(); !strings.Contains(page, want) {
			t.Errorf("%q: the page does not say %q", find, want)
		}
	}
}

// saying is the view of an agent that was told the text wherever others have a say: by names, messages, addresses and
// versions.
func saying(text string, now time.Time) *View {
	v := newView("n" + text)
	at := func(i int) string { return fmt.Sprintf("n%s%d", text, i) }
	finding := verdict.Finding{Key: at(1), Path: at(2), Verdict: verdict.Wait, Reason: verdict.Reason(at(3)),
		Message: at(4), Since: now}
	removed := finding
	removed.Removed = true
	v.Decisions.Add(now, at(1), at(2), at(3), []verdict.Finding{finding, removed})
	v.Status = func() Status {
		return Status{Version: at(1), Role: at(2), Config: at(3), Mode: status.Mode(at(4)),
			Conditions: []Condition{{Name: at(5), Message: at(6)}}}
	}
	v.Members = func() []Member {
		one := Member{Name: at(1), Address: at(2), State: MemberAlive, Role: at(3), Version: at(4), KeySet: at(5)}
		other := one
		other.Name, other.State, other.Since = at(2), MemberDeparted, now
		return []Member{one, other}
	}
	v.Owners = func() []Owner { return []Owner{{Key: at(1), Target: at(1), Owner: at(1)}} }
	v.Targets = func() []Target {
		mine := Target{Target: at(1), Kind: at(2), Mode: status.Mode(at(3)), Key: at(4), Owners: []string{v.Node}, State: at(5),
			Message: at(6), LastSweep: now,
			Resources: []status.ResourceReport{{Namespace: at(1), Name: at(2), Findings: []verdict.Finding{finding}}}}
		return []Target{mine, {Target: at(1), Key: at(7), Owners: []string{at(1)}, Message: at(2)},
			{Target: at(2), Key: at(8), Message: at(3)}}
	}
	v.ReleasedIPs = func() []kernel.ReleasedIP {
		return []kernel.ReleasedIP{{IP: at(1), Pod: podip.PodRef{Namespace: at(2), Name: at(3)}, Since: now,
			Reason: at(4), Pending: true,
			Tables: []kernel.ReleasedIPTable{{Target: at(5), Removed: 1, Kept: 1, Reason: at(6), Message: at(7)}}}}
	}
	return v
}

// skeleton is what a browser makes of a page but for its text: each element with its attributes, of which those that
// lead somewhere must stay on this agent.
func skeleton(t *testing.T, page string) string {
	t.Helper()
	root, err := html.Parse(strings.NewReader(page))
	if err != nil {
		t.Fatal(err)
	}
	var all strings.Builder
	for node := range root.Descendants() {
		if node.Type == html.TextNode {
			continue
		}
		fmt.Fprintf(&all, "%d %s", node.Type, node.Data)
		for _, a := range node.Attr {
			fmt.Fprintf(&all, " %s", a.Key)
			if slices.Contains([]string{"href", "src", "action"}, a.Key) {
				path, _, _ := strings.Cut(a.Val, "?")
				fmt.Fprintf(&all, "=%s", path)
			}
		}
		all.WriteString("\n")
	}
	return all.String()
}

// Whatever others say stands on the pages as text: a browser makes the same elements of it, with the same attributes,
// as of a harmless word.
func FuzzPages(f *testing.F) {
	for _, text := range []string{"<script>alert(1)</script>", "\"><b a='", "' onclick=x", "`{{.}}%v%!s\x00\xff",
		"--><!--", "</title></textarea>", "javascript:x", "&lt;&quot;&#34;", "\r\n\t ?&=#/../"} {
		f.Add(text)
	}
	now := time.Now()
	f.Fuzz(func(t *testing.T, text string) {
		for _, path := range []string{"/", "/?find=nTEXT", "/reasons?reason=" + strings.Repeat("-", 40) + "TEXT"} {
			// which is like no reason that there is
			ask := func(text string) string {
				answer := get(t, saying(text, now), strings.ReplaceAll(path, "TEXT", url.QueryEscape(text)))
				if answer.Code != http.StatusOK {
					t.Fatalf("%s with the text %q: %d", path, text, answer.Code)
				}
				return skeleton(t, answer.Body.String())
			}
			if got, want := ask(text), ask("m"); got != want {
				t.Errorf("%s: of the text %q a browser makes\n%s\nwant\n%s", path, text, got, want)
			}
		}
	})
}

func TestOnTheWay(t *testing.T) {
	now := time.Date(2026, 1, 2, 12, 0, 0, 0, time.UTC)
	for _, test := range []struct {
		finding verdict.Finding
		removed time.Time
		line    int
		says    string
	}{
		{verdict.Finding{}, time.Time{}, 0, ""},
		{verdict.Finding{Since: now}, time.Time{}, 0, "for another 1 min"},
		{verdict.Finding{Since: now.Add(-15 * time.Second)}, time.Time{}, graceLine / 4, "for another 45 s"},
		{verdict.Finding{Since: now.Add(time.Hour)}, time.Time{}, 0, "for another 1 h 1 min"}, // the clock was set back
		{verdict.Finding{Since: now.Add(-time.Minute), NotBefore: now.Add(time.Minute)}, time.Time{}, graceLine / 2,
			"for another 1 min"},
		{verdict.Finding{Since: now.Add(-72 * time.Hour)}, time.Time{}, graceLine, "there for 3 days"},
		{verdict.Finding{Since: now.Add(-90 * time.Second), Removed: true}, now.Add(-time.Second), graceLine,
			"after 1 min 29 s"},
	} {
		if got := onTheWay(test.finding, "", time.Minute, test.removed, now); got.Line != test.line ||
			got.Says != test.says {
			t.Errorf("%+v: %d, %q; want %d, %q", test.finding, got.Line, got.Says, test.line, test.says)
		}
	}
}

func TestMoment(t *testing.T) {
	now := time.Date(2026, 1, 2, 0, 0, 1, 0, time.UTC)
	for at, want := range map[time.Time]string{
		now:                              "00:00:01",
		now.Add(-time.Minute):            "Jan 1 23:59:01",
		now.In(time.FixedZone("", 3600)): "00:00:01",
	} {
		if got := (moment{at, now}).String(); got != want {
			t.Errorf("%s: %s, want %s", at, got, want)
		}
	}
}

func TestCommonDomain(t *testing.T) {
	for names, want := range map[string]string{
		"a.zone.example b.zone.example": ".zone.example",
		"a.one.example b.two.example":   "",
		"a b":                           "",
		"a.example b":                   "",
		"a.example":                     "",
		"10.0.0.1 10.0.0.2":             "",
	} {
		var members []Member
		for _, name := range strings.Fields(names) {
			members = append(members, Member{Name: name})
		}
		if got := commonDomain(members); got != want {
			t.Errorf("%s: %q, want %q", names, got, want)
		}
	}
}

func BenchmarkPage(b *testing.B) {
	v := crowd(1000, 10000, time.Now())
	for b.Loop() {
		get(b, v, "/")
	}
}
