package server

import (
	"encoding/xml"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"testing"
	"time"

	"golang.org/x/net/html"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/util/sets"

	"github.com/unstale/unstale/agent/kernel"
	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/gossip"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/test/framework"
)

// nodeName returns the name of node i in a large view. As on EC2, it contains the node's IP, with 250 nodes per subnet.
func nodeName(i int) string {
	return fmt.Sprintf("ip-10-0-%d-%d.eu-west-1.compute.internal", i/250, i%250)
}

// newLargeView returns the view of node 0 in a cluster with the given number of members, for tests of the status page.
// entries is the size of the largest target. The agent is ready, but has rejected a configuration file.
func newLargeView(members, entries int) *View {
	now := time.Now()
	allMembers := newLargeMembers(members, now)
	targets := newLargeTargets(entries, now)

	v := newEmptyView(nodeName(0))
	v.Members = func() []Member { return allMembers }
	v.Targets = func() []Target { return targets }
	v.Status = func() Status {
		return Status{
			Version:        "v0.9.1",
			Role:           "agent",
			Uptime:         metav1.Duration{Duration: 50 * time.Hour},
			Config:         "0123456789ab",
			Ready:          true,
			Eligible:       true,
			Active:         true,
			Members:        members,
			OwnedResources: 2,
			Conditions: []Condition{
				{Name: "started", OK: true},
				{
					Name:    "configuration",
					OK:      true,
					Message: "this agent is paused until its configuration file is valid: gracePeriood: unknown field", // a deliberate typo
				},
			},
		}
	}
	v.Health = func() (v1alpha1.State, string) { return v1alpha1.Forbidden, "nfd is Forbidden" }
	fillDecisionLog(v.Decisions, now)
	return v
}

// newTarget returns an enforced target without findings.
func newTarget(name, kind string, state status.State, owners ...string) Target {
	result := v1alpha1.Result{Mode: status.Enforce, State: state, LastSweepTime: metav1.Now()}
	return Target{
		TargetReport: status.TargetReport{Target: name, Kind: kind, Result: result},
		GracePeriod:  metav1.Duration{Duration: time.Minute},
		Owners:       owners,
	}
}

// newLargeTargets returns the targets of a large view. Nodes 1 to 19 own one target each, with one blocked object. Node 0 owns these:
//   - A target with the given number of entries. One entry in 100 is stale.
//   - A failing target.
//   - A kernel table.
func newLargeTargets(entries int, now time.Time) []Target {
	self := nodeName(0)
	large := newTarget("nri-topology-aware", status.KindEntries, status.OK, self)
	large.Resource = schema.GroupResource{Group: "config.nri", Resource: "topologyawarepolicies"}
	large.Removed = 334
	large.Resources = []status.ResourceReport{{Name: "policy", Entries: entries, Findings: newLargeFindings(entries, now)}}
	large.CountFindings()

	failing := newTarget("node-resource-topologies", status.KindObjects, status.Forbidden, self)
	failing.Resource = schema.GroupResource{Group: "topology.node.k8s.io", Resource: "noderesourcetopologies"}
	failing.Mode = status.Report
	failing.Message = `cannot list noderesourcetopologies.topology.node.k8s.io: forbidden; the role needs {apiGroups: ["topology.node.k8s.io"], resources: ["noderesourcetopologies"], verbs: ["list", "delete"]}`

	table := newTarget("npm-pods", kernel.Kind, status.OK, self)
	table.Counts = v1alpha1.Counts{Live: 40, Stale: 4, Blocked: 3, Unverified: 2}

	targets := []Target{large, failing, table}
	for i := 1; i < 20; i++ {
		target := newTarget(fmt.Sprintf("target-%d", i), status.KindObjects, status.OK, nodeName(i))
		target.Resource = schema.GroupResource{Group: "example.com", Resource: fmt.Sprintf("resource-%d", i)}
		target.Blocked = 1
		targets = append(targets, target)
	}
	return targets
}

// fillDecisionLog fills the log to its capacity, with one decision per second until now. Every third is a removal.
func fillDecisionLog(decisions *DecisionLog, now time.Time) {
	for i := range maxDecisions {
		finding := verdict.Finding{
			Key:     nodeName(i),
			Path:    "status.nodes",
			Since:   now.Add(-20 * time.Minute),
			Verdict: verdict.Wait,
			Reason:  verdict.GracePeriodActive,
			Message: "stale for 0s of 1m0s",
		}
		if i%3 == 0 {
			finding.Verdict = verdict.Remove
			finding.Reason = verdict.NodeNotFound
			finding.Message = "the Node was deleted"
			finding.Removed = true
		}
		age := time.Duration(maxDecisions-i) * time.Second
		decisions.Add(now.Add(-age), "nri-topology-aware", "", "policy", []verdict.Finding{finding})
	}
}

// newLargeMembers returns n live members, followed by n/100 departed ones. Of every 100 live members, one is ineligible
// and one runs an older version. Their positions are arbitrary.
func newLargeMembers(n int, now time.Time) []Member {
	var members []Member
	for i := range n {
		m := Member{
			Name:     nodeName(i),
			Address:  fmt.Sprintf("10.0.%d.%d:7947", i/250, i%250),
			State:    MemberAlive,
			Role:     "agent",
			Eligible: i%100 != 7,
			Version:  "v0.9.1",
			KeySet:   "1a2b3c4d",
		}
		if i%100 == 3 {
			m.Version = "v0.9.0"
		}
		members = append(members, m)
	}
	for i := range n / 100 {
		members = append(members, Member{
			Name:    nodeName(n + i),
			Address: "10.1.0.9:7947",
			State:   MemberDeparted,
			Since:   now.Add(-time.Minute),
		})
	}
	return members
}

// newLargeFindings returns n findings. One in 100 is in its grace period, one in 1,000 is unconfirmed, and the rest are live.
func newLargeFindings(n int, now time.Time) []verdict.Finding {
	findings := make([]verdict.Finding, n)
	for i := range findings {
		f := verdict.Finding{
			Key:     nodeName(i),
			Path:    "status.nodes",
			Entries: 1,
			Class:   v1alpha1.Live,
			Verdict: verdict.Keep,
			Reason:  verdict.NodeExists,
			Message: "the Node exists",
		}
		switch {
		case i%100 == 50:
			f.Class = v1alpha1.Stale
			f.Verdict = verdict.Wait
			f.Reason = verdict.GracePeriodActive
			f.Message = "stale for 20s of 1m0s"
			f.Since = now.Add(-20 * time.Second)
		case i%1000 == 51:
			f.Class = v1alpha1.Unverified
			f.Reason = verdict.Unconfirmed
			f.Message = "failed to get the Node: 503 Service Unavailable"
			f.Since = now.Add(-3*time.Hour - time.Minute)
		}
		findings[i] = f
	}
	return findings
}

// mustGet requests a path from the debug handler, and fails the test unless the status is 200.
func mustGet(t testing.TB, v *View, path string) *httptest.ResponseRecorder {
	t.Helper()
	w := httptest.NewRecorder()
	handler := filterRequests(NewHandler(v))
	handler.ServeHTTP(w, httptest.NewRequest(http.MethodGet, "http://localhost"+path, nil))
	if w.Code != http.StatusOK {
		t.Fatalf("GET %s: got status %d, want 200: %s", path, w.Code, w.Body)
	}
	return w
}

// searchPage returns the parsed page for a search term, which may be empty.
func searchPage(t *testing.T, v *View, term string) *html.Node {
	t.Helper()
	root, err := html.Parse(mustGet(t, v, "/?q="+url.QueryEscape(term)).Body)
	if err != nil {
		t.Fatal(err)
	}
	return root
}

// textContent returns the text of a page, with each run of white space replaced by one space.
func textContent(root *html.Node) string {
	var text strings.Builder
	for node := range root.Descendants() {
		if node.Type == html.TextNode {
			text.WriteString(node.Data)
		}
	}
	return strings.Join(strings.Fields(text.String()), " ")
}

// validateMarkup checks that a page is well-formed XML, with unique IDs and without inline styles or event handlers. It
// returns the page's links and IDs.
func validateMarkup(t *testing.T, path string, body io.Reader) (links []string, ids sets.Set[string]) {
	t.Helper()
	ids = sets.New[string]()
	decoder := xml.NewDecoder(body)
	for {
		token, err := decoder.Token()
		if errors.Is(err, io.EOF) {
			return links, ids
		}
		if err != nil {
			t.Fatalf("%s: %v", path, err)
		}
		element, ok := token.(xml.StartElement)
		if !ok {
			continue
		}
		for _, attr := range element.Attr {
			switch name := attr.Name.Local; {
			case name == "id" && ids.Has(attr.Value):
				t.Errorf("%s: duplicate ID %q", path, attr.Value)
			case name == "id":
				ids.Insert(attr.Value)
			case name == "href" || name == "src" || name == "action":
				links = append(links, attr.Value)
			case name == "style" || strings.HasPrefix(name, "on"):
				t.Errorf("%s: %s=%q violates the content security policy", path, name, attr.Value)
			}
		}
	}
}

// TestPageLinks crawls the status page, and validates the markup of every page that it reaches. Every link must
// resolve. Every link must also be relative, so that the page works behind a proxy. Links to the documentation of
// reasons are exempt.
func TestPageLinks(t *testing.T) {
	const members = 100
	v := newLargeView(members, 120)
	_, anchors := validateMarkup(t, "/", mustGet(t, v, "/").Body)

	visited := sets.New("/")
	queue := []string{"/"}
	for len(queue) > 0 {
		path := queue[0]
		queue = queue[1:]

		response := mustGet(t, v, path)
		if !strings.HasPrefix(response.Header().Get("Content-Type"), "text/html") {
			continue
		}
		if got := response.Header().Get("Content-Security-Policy"); got != contentSecurityPolicy {
			t.Errorf("%s: got content security policy %q, want %q", path, got, contentSecurityPolicy)
		}

		links, _ := validateMarkup(t, path, response.Body)
		for _, next := range resolveLinks(t, path, links, anchors) {
			if !visited.Has(next) {
				visited.Insert(next)
				queue = append(queue, next)
			}
		}
	}

	// Each member's name links to a search for it.
	if len(visited) < members {
		t.Errorf("visited %d URLs, want at least one for each of %d members", len(visited), members)
	}
}

// resolveLinks returns the request URIs of the given links. It skips links to the documentation of reasons
// (reasonsURL). It fails the test if a link is not relative, or if a link's fragment is missing from the set anchors.
// Failure messages use path to name the page.
func resolveLinks(t *testing.T, path string, links []string, anchors sets.Set[string]) []string {
	t.Helper()
	root := &url.URL{Path: "/"}
	var uris []string
	for _, link := range links {
		if strings.HasPrefix(link, reasonsURL) {
			continue
		}
		ref, err := url.Parse(link)
		if err != nil || ref.Host != "" || ref.Scheme != "" || strings.HasPrefix(link, "/") {
			t.Errorf("%s: link %q is not relative", path, link)
			continue
		}
		if ref.Fragment != "" && !anchors.Has(ref.Fragment) {
			t.Errorf("%s: link %q points to a missing anchor", path, link)
		}
		uris = append(uris, root.ResolveReference(ref).RequestURI())
	}
	return uris
}

// TestPageLinksToReasons verifies that a finding's reason and a target's state link to their sections of the reference.
func TestPageLinksToReasons(t *testing.T) {
	body := mustGet(t, newLargeView(100, 120), "/").Body.String()
	for _, anchor := range []string{"#graceperiodactive", "#forbidden"} {
		if !strings.Contains(body, `href="`+reasonsURL+anchor+`"`) {
			t.Errorf("page has no link to %s", anchor)
		}
	}
}

// TestPageSearch verifies which text the page of a large view shows, and which it omits, for various search terms.
func TestPageSearch(t *testing.T) {
	// The view has 10,000 entries: 100 are in their grace period, 10 are unconfirmed, and the rest are live. Node 51
	// has an unconfirmed entry, and node 21 has a live entry. Node N is named ip-10-0-0-N.<domain>, and its agent has
	// the IP 10.0.0.N.
	//
	// newLargeTargets defines the 334 removals and the owner of resource-14.
	v := newLargeView(1000, 10000)
	for _, test := range []struct {
		name, term string
		want       []string
		unwanted   string
	}{
		{
			name:     "no search",
			want:     []string{"Health Degraded Forbidden", "Removed 334", "GracePeriodActive: 100"},
			unwanted: "NodeExists",
		},
		{
			name:     "live node in uppercase",
			term:     "IP-10-0-0-21.",
			want:     []string{"NodeExists", "the Node exists", "10.0.0.21:7947"},
			unwanted: "10.0.0.22:7947",
		},
		{
			name:     "unconfirmed node",
			term:     "ip-10-0-0-51.",
			want:     []string{"Unconfirmed", "503 Service Unavailable", "ended 3h ago"},
			unwanted: "NodeExists",
		},
		{name: "stale node", term: nodeName(50), want: []string{"GracePeriodActive: 1 "}, unwanted: "Unconfirmed"},
		{name: "reason", term: "unconfirmed", want: []string{"Unconfirmed: 10"}, unwanted: "NodeExists"},
		{name: "resource of another owner", term: "resource-14", want: []string{nodeName(14)}, unwanted: "resource-16"},
		{name: "no match", term: "<script>", want: []string{"No results for “<script>”"}, unwanted: "Last sweep"},
	} {
		t.Run(test.name, func(t *testing.T) {
			text := textContent(searchPage(t, v, test.term))
			for _, want := range test.want {
				if !strings.Contains(text, want) {
					t.Errorf("page does not contain %q", want)
				}
			}
			if strings.Contains(text, test.unwanted) {
				t.Errorf("page contains %q", test.unwanted)
			}
		})
	}
}

// TestPageTotals verifies that the summary adds up each class over all targets, including kernel tables.
func TestPageTotals(t *testing.T) {
	body := mustGet(t, newLargeView(100, 1000), "/").Body.String()
	for class, n := range map[string]int{"Stale": 14, "Blocked": 22, "Unverified": 3} {
		if tile := fmt.Sprintf(`<dd data-class="%s">%d</dd>`, class, n); !strings.Contains(body, tile) {
			t.Errorf("page does not contain %s", tile)
		}
	}
}

// TestPageShowsOnlyWhatIsCounted verifies that a kernel table has removals but no live entries, and that a target that
// could not be read has no counts.
func TestPageShowsOnlyWhatIsCounted(t *testing.T) {
	table := newTarget("table", kernel.Kind, status.OK, "n1")
	table.Stale, table.StaleNames, table.Removed = 3, []string{"10.0.0.7"}, 2
	unread := newTarget("unread", status.KindObjects, status.Forbidden, "n1")
	unread.Removed = 5
	v := newEmptyView("n1")
	v.Targets = func() []Target { return []Target{table, unread} }

	text := textContent(searchPage(t, v, ""))
	for _, want := range []string{"Removed 7 ", "Mode Stale Blocked Unverified Removed", " 3 0 0 2 ", "Stale: 10.0.0.7", " – – – – 5 "} {
		if !strings.Contains(text, want) {
			t.Errorf("page does not contain %q: %s", want, text)
		}
	}
}

func TestPageListsNewestDepartureFirst(t *testing.T) {
	var departed []gossip.Departure
	for i := range 32 {
		departed = append(departed, gossip.Departure{Name: nodeName(i), At: time.Unix(int64(i), 0)})
	}
	v := newEmptyView("n1")
	v.Members = func() []Member { return ConvertMembers(nil, departed) }
	if text := textContent(searchPage(t, v, "")); !strings.Contains(text, "Role Version "+nodeName(31)+" Departed") {
		t.Errorf("the members do not start with %s: %s", nodeName(31), text)
	}
}

// TestPageSizeIsBounded verifies that the page for 1,000 members stays under 200 KiB. With five times as many members
// and ten times as many entries, the page may grow by at most 2 KiB.
func TestPageSizeIsBounded(t *testing.T) {
	const kiB = 1024
	small := mustGet(t, newLargeView(1000, 10000), "/").Body.Len()
	if limit := 200 * kiB; small > limit {
		t.Errorf("page for 1,000 members has %d bytes, want at most %d", small, limit)
	}

	large := mustGet(t, newLargeView(5000, 100000), "/").Body.Len()
	if limit := small + 2*kiB; large > limit {
		t.Errorf("page for 5,000 members has %d bytes, want at most %d", large, limit)
	}
}

// TestPageBeforeStartup verifies that an agent without any data serves a valid page, with and without a search.
func TestPageBeforeStartup(t *testing.T) {
	for _, path := range []string{"/", "/?q=n2"} {
		validateMarkup(t, path, mustGet(t, newEmptyView("n1"), path).Body)
	}
}

// TestPageInReportMode verifies that the page marks a removal that Report mode prevents, and that the objects of a
// target can be searched by name.
func TestPageInReportMode(t *testing.T) {
	target := newTarget("a", status.KindObjects, status.OK, "n1")
	target.Mode = status.Report
	target.Resources = []status.ResourceReport{
		{Name: "speaker-n7", Findings: []verdict.Finding{{Key: "n7", Class: v1alpha1.Stale, Verdict: verdict.Remove, Reason: verdict.NodeNotFound}}},
		{Name: "speaker-n8", Findings: []verdict.Finding{{Key: "n8", Class: v1alpha1.Live, Verdict: verdict.Keep, Reason: verdict.NodeExists}}},
	}
	v := newEmptyView("n1")
	v.Targets = func() []Target { return []Target{target} }

	for _, test := range []struct{ term, want string }{
		{term: "", want: "not applied in Report mode"},
		{term: " speaker-n7\n", want: "not applied in Report mode"}, // an object name, pasted with white space
		{term: "speaker-n8", want: "Keep Live: NodeExists"},
	} {
		text := textContent(searchPage(t, v, test.term))
		if !strings.Contains(text, test.want) {
			t.Errorf("search %q: page does not contain %q", test.term, test.want)
		}
	}
}

// TestPageShowsWhatIsEnforced verifies the mode of each target and kernel table, their count, and the banner of a pause.
func TestPageShowsWhatIsEnforced(t *testing.T) {
	targets := []Target{
		newTarget("enforced", status.KindEntries, status.OK, "n1"),
		newTarget("reported", status.KindObjects, status.OK, "n1"),
		newTarget("enforced-table", kernel.Kind, status.OK, "n1"),
		newTarget("reported-table", kernel.Kind, status.OK, "n1"),
	}
	targets[1].Mode, targets[3].Mode = status.Report, status.Report
	v := newEmptyView("n1")
	v.Targets = func() []Target { return targets }

	text := textContent(searchPage(t, v, ""))
	framework.Equal(t, strings.Contains(text, "Enforced 2 of 4"), true)
	framework.Equal(t, strings.Contains(text, "Paused"), false)
	for _, target := range targets {
		_, row, _ := strings.Cut(text, " "+target.Target+" ")
		if row, _, _ = strings.Cut(row, " grace period"); !strings.HasSuffix(row, string(target.Mode)) {
			t.Errorf("the row of %s starts with %q, want the mode %s", target.Target, row, target.Mode)
		}
	}

	v.Status = func() Status { return Status{Paused: true} }
	for _, term := range []string{"", "no-match"} {
		if text := textContent(searchPage(t, v, term)); !strings.Contains(text, "Paused: This agent removes nothing") {
			t.Errorf("search %q: page has no banner: %s", term, text)
		}
	}
}

// newHostileView returns a view with the given text embedded in every untrusted string. A string is untrusted if it
// comes from the cluster or from another agent. The view has a row for each table of the page.
func newHostileView(text string) *View {
	now := time.Now()
	// Two distinct values fill all fields. A search for "n"+text matches both.
	a := "n" + text + "1"
	b := "n" + text + "2"
	v := newEmptyView("n" + text)

	finding := verdict.Finding{Key: a, Path: a, Class: v1alpha1.Class(a), Verdict: verdict.Verdict(a), Reason: verdict.Reason(a), Message: a, Since: now}
	removed := finding
	removed.Removed = true
	v.Decisions.Add(now, a, a, a, []verdict.Finding{finding, removed})

	v.Status = func() Status {
		return Status{Version: a, Role: a, Config: a, Conditions: []Condition{{Name: a, Message: a}}}
	}
	v.Health = func() (v1alpha1.State, string) { return status.State(a), a }
	v.Members = func() []Member {
		return []Member{
			{Name: a, Address: a, State: MemberAlive, Role: a, Version: a, KeySet: a},
			{Name: b, Address: b, State: MemberDeparted, Since: now},
		}
	}
	v.Targets = func() []Target {
		own := newTarget(a, a, status.State(a), v.Node)
		own.Mode, own.Key, own.Message = status.Mode(a), a, a
		own.Resource = schema.GroupResource{Group: a, Resource: a}
		own.Resources = []status.ResourceReport{{Namespace: a, Name: a, Findings: []verdict.Finding{finding}}}
		remote := newTarget(a, a, status.Forbidden, a)
		remote.Message, remote.StaleNames, remote.HasOtherOwners = a, []string{a}, true
		return []Target{
			own,
			remote,
			newTarget(b, b, v1alpha1.Pending),
			newTarget(b, kernel.Kind, status.State(b), v.Node),
			newTarget(b, b, status.NotInstalled, b),
		}
	}
	return v
}

// describeStructure lists a page's elements with their attribute names, classes and link destinations. It omits all text,
// including its line break opportunities, and the queries and fragments of links.
func describeStructure(root *html.Node) string {
	var out strings.Builder
	for node := range root.Descendants() {
		if node.Type == html.TextNode || node.Data == "wbr" {
			continue
		}
		fmt.Fprintf(&out, "%d %s", node.Type, node.Data)
		for _, attr := range node.Attr {
			fmt.Fprintf(&out, " %s", attr.Key)
			switch attr.Key {
			case "class", "href", "src", "action":
				value, _, _ := strings.Cut(attr.Val, "#")
				value, _, _ = strings.Cut(value, "?")
				fmt.Fprintf(&out, "=%s", value)
			}
		}
		out.WriteString("\n")
	}
	return out.String()
}

// FuzzPageEscaping checks that untrusted text cannot change the structure of the page. It renders the page once with
// the fuzzed text and once with a harmless one, and compares their elements and attributes.
func FuzzPageEscaping(f *testing.F) {
	for _, text := range []string{
		"<script>alert(1)</script>", `"><b a='`, "' onclick=x", "`{{.}}%v%!s\x00\xff", "--><!--", "</title></textarea>",
		"javascript:x", "&lt;&quot;&#34;", "\r\n\t ?&=#/../",
	} {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		const harmless = "m"
		compare := func(term, harmlessTerm string) {
			got := describeStructure(searchPage(t, newHostileView(text), term))
			want := describeStructure(searchPage(t, newHostileView(harmless), harmlessTerm))
			if got != want {
				t.Errorf("search %q: text %q changed the structure to\n%s\nwant\n%s", term, text, got, want)
			}
		}
		compare("", "")                 // without a search
		compare("n"+text, "n"+harmless) // with the text in the search box too
	})
}

// TestPageHealth verifies that the page shows the health of all agents with its cause, even if this agent sees no problem.
func TestPageHealth(t *testing.T) {
	for state, want := range map[v1alpha1.State]string{
		v1alpha1.OK:          "Health Healthy OK",
		v1alpha1.Partial:     "Health Degraded Partial",
		v1alpha1.NoAgents:    "Health Unknown NoAgents",
		v1alpha1.Unavailable: "Health Degraded Unavailable",
	} {
		v := newEmptyView("n1")
		v.Health = func() (v1alpha1.State, string) { return state, "the cause" }
		v.Targets = func() []Target { return []Target{newTarget("a", kernel.Kind, status.OK, "n1")} }
		text := textContent(searchPage(t, v, ""))
		if !strings.Contains(text, want) || strings.Contains(text, "the cause") != (state != v1alpha1.OK) {
			t.Errorf("%s: got %s", state, text)
		}
	}
}

// TestPageSelectsAndSortsRows verifies which targets and findings the page lists for a search term, and in which order.
func TestPageSelectsAndSortsRows(t *testing.T) {
	now := time.Now()
	removed := verdict.Finding{Key: "deleted", Verdict: verdict.Remove, Since: now.Add(-time.Hour), Removed: true}
	findings := []verdict.Finding{
		{Key: "alive", Class: v1alpha1.Live, Verdict: verdict.Keep},
		{Key: "blocked", Class: v1alpha1.Blocked, Verdict: verdict.Keep},
		{Key: "new", Verdict: verdict.Wait, Since: now},
		{Key: "old", Verdict: verdict.Wait, Since: now.Add(-time.Hour)},
		removed,
	}
	targets := []Target{
		newTarget("a", status.KindEntries, status.OK, "n1"),
		newTarget("b", status.KindEntries, status.Forbidden, "n1"),
		newTarget("c", status.KindEntries, status.OK, "n2"),
	}
	targets[0].Resources = []status.ResourceReport{{Name: "r", Findings: findings}}
	targets[2].StaleNames = []string{"n7"}
	decisions := []DecisionRecord{{Time: now, Target: "a", Finding: removed}}

	for _, test := range []struct {
		name                  string
		term                  searchTerm
		wantTargets, wantKeys []string
	}{
		{
			// The failed target comes first. Findings start with the oldest grace period and end with the removals.
			// "alive" is omitted, because a live entry is listed only in a search.
			name:        "no search",
			wantTargets: []string{"b", "a", "c"},
			wantKeys:    []string{"old", "new", "blocked", "deleted"},
		},
		{name: "live entry", term: "alive", wantTargets: []string{"a"}, wantKeys: []string{"alive"}},
		{name: "removed entry", term: "deleted", wantTargets: []string{"a"}, wantKeys: []string{"deleted"}},
		{name: "stale name from another owner", term: "n7", wantTargets: []string{"c"}},
		{name: "no match", term: "other"},
	} {
		t.Run(test.name, func(t *testing.T) {
			var p page
			p.addTargets(targets, decisions, test.term, now)

			var gotTargets, gotKeys []string
			for _, row := range p.Targets {
				gotTargets = append(gotTargets, row.Target.Target)
			}
			for _, group := range p.Findings {
				for _, row := range group.Rows.Items {
					gotKeys = append(gotKeys, row.Key)
				}
			}
			framework.Equal(t, gotTargets, test.wantTargets)
			framework.Equal(t, gotKeys, test.wantKeys)
		})
	}
}

// TestGracePeriodProgress verifies the percentage and the text of the progress bar at each stage of a grace period.
func TestGracePeriodProgress(t *testing.T) {
	const gracePeriod = time.Minute
	now := time.Now()
	removedAt := now.Add(-time.Second)
	for _, test := range []struct {
		name         string
		finding      verdict.Finding
		wantPercent  int
		wantProgress string
	}{
		{name: "not started", finding: verdict.Finding{}, wantPercent: 0},
		{name: "just started", finding: verdict.Finding{Since: now}, wantPercent: 0, wantProgress: "60s left"},
		{
			name:         "in progress",
			finding:      verdict.Finding{Since: now.Add(-15 * time.Second)},
			wantPercent:  25,
			wantProgress: "45s left",
		},
		{
			name:         "clock set back",
			finding:      verdict.Finding{Since: now.Add(time.Hour)},
			wantPercent:  0,
			wantProgress: "61m left", // an hour until it starts, plus the grace period
		},
		{
			name:         "extended by notBefore",
			finding:      verdict.Finding{Since: now.Add(-time.Minute), NotBefore: now.Add(time.Minute)},
			wantPercent:  50,
			wantProgress: "60s left",
		},
		{
			name:         "ended",
			finding:      verdict.Finding{Since: now.Add(-72*time.Hour - time.Minute)},
			wantPercent:  100,
			wantProgress: "ended 3d ago",
		},
		{
			name:         "removed",
			finding:      verdict.Finding{Since: now.Add(-90 * time.Second), Removed: true},
			wantPercent:  100,
			wantProgress: "removed after 89s", // stale since 90s ago, and removed 1s ago
		},
	} {
		got := newFindingRow(&test.finding, gracePeriod, removedAt, now)
		if got.Percent != test.wantPercent || got.Progress != test.wantProgress {
			t.Errorf("%s: got %d%% %q, want %d%% %q", test.name, got.Percent, got.Progress, test.wantPercent, test.wantProgress)
		}
	}
}

// TestTimestampString verifies that times are shown in UTC, with the date only if it is not today's.
func TestTimestampString(t *testing.T) {
	now := time.Date(2026, 1, 2, 0, 0, 1, 0, time.UTC)
	for at, want := range map[time.Time]string{
		now:                              "00:00:01",
		now.Add(-time.Minute):            "Jan 1 23:59:01",
		now.In(time.FixedZone("", 3600)): "00:00:01",
	} {
		got := timestamp{time: at, now: now}.String()
		if got != want {
			t.Errorf("%s: got %q, want %q", at, got, want)
		}
	}
}
