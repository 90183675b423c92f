package printer

import (
	"cmp"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/sets"

	"github.com/unstale/unstale/agent/kernel"
	"github.com/unstale/unstale/agent/server"
)

// AgentStatus is the output of the status command for a single agent.
type AgentStatus struct {
	metav1.TypeMeta `json:",inline"`
	Node            string              `json:"node"`
	Time            time.Time           `json:"time"`
	Status          server.Status       `json:"status"`
	Members         []server.Member     `json:"members"`
	Targets         []server.Target     `json:"targets"`
	ReleasedIPs     []kernel.ReleasedIP `json:"releasedIPs"`
	// Key is the node name or IP that the user asked about, if any.
	Key string `json:"-"`
}

// WriteText writes the agent's readiness, followed by its targets, findings and released IPs.
func (a *AgentStatus) WriteText(out *Buffer) {
	s, ready := &a.Status, "ready"
	if !s.Ready {
		ready = "NOT ready"
	}
	out.Printf("%s: %s; %s %s, up for %s, configuration %s, mode %s\n", a.Node, ready, s.Role, s.Version, s.Uptime, s.Config, s.Mode)
	for _, c := range s.Conditions {
		if c.Message != "" {
			out.Printf("  %s: %s\n", c.Name, c.Message)
		}
	}
	out.Printf("%s\n", a.describeMembers())
	writeRows(out, "TARGET\tKEY\tOWNERS\tSTATE\tENTRIES\tSTALE\tLAST SWEEP\tMESSAGE", a.targetRows())
	findings, addresses := a.findingRows(), a.addressRows()
	writeRows(out, "TARGET\tRESOURCE\tKEY\tVERDICT\tREASON\tSINCE\tMESSAGE", findings)
	writeRows(out, "RELEASED IP\tPOD\tREASON\tSINCE\tTABLES", addresses)
	if len(findings)+len(addresses) == 0 && a.Key != "" {
		out.Printf("\nThe resources that this agent owns have no key %s.\n", Quote(a.Key))
	}
}

// writeRows writes a table unless it is empty. Empty cells become dashes.
func writeRows(out io.Writer, heading string, rows [][]string) {
	if len(rows) == 0 {
		return
	}
	table := newTable(out)
	defer table.Flush()
	fmt.Fprintf(table, "\n%s\n", heading)
	for _, row := range rows {
		for i := range row {
			row[i] = cmp.Or(row[i], "-")
		}
		fmt.Fprintln(table, strings.Join(row, "\t"))
	}
}

func (a *AgentStatus) describeMembers() string {
	live, ineligible, keySets := 0, 0, sets.New[string]()
	for _, m := range a.Members {
		if m.State == server.MemberAlive {
			live++
			if keySets.Insert(m.KeySet); !m.Eligible {
				ineligible++
			}
		}
	}
	text := Count(live, "agent")
	if ineligible > 0 {
		text += fmt.Sprintf(", %d ineligible", ineligible)
	}
	if departed := len(a.Members) - live; departed > 0 {
		text += fmt.Sprintf(", %d departed in the last day", departed)
	}
	if len(keySets) > 1 {
		text += fmt.Sprintf("; %d different sets of gossip keys are in use", len(keySets))
	}
	return text
}

func (a *AgentStatus) targetRows() (rows [][]string) {
	for _, t := range a.Targets {
		var entries, stale string
		if t.State != "" {
			entries, stale = strconv.Itoa(t.Entries), strconv.Itoa(t.Stale)
		}
		rows = append(rows, []string{t.Target, t.Key, strings.Join(t.Owners, ","), t.State, entries, stale, age(t.LastSweep, a.Time), t.Message})
	}
	return rows
}

func (a *AgentStatus) findingRows() (rows [][]string) {
	for _, t := range a.Targets {
		otherOwners := slices.DeleteFunc(slices.Clone(t.Owners), func(owner string) bool { return owner == a.Node })
		for _, name := range t.StaleNames {
			if a.Key == "" || a.Key == name {
				rows = append(rows, []string{t.Target, "", Quote(name), "stale", "", "", "for details, query the agent on " + strings.Join(otherOwners, " or ")})
			}
		}
		for _, r := range t.Resources {
			for _, f := range r.Findings {
				rows = append(rows, []string{t.Target, resourceName(&r), Quote(f.Key), verdictOf(&f), string(f.Reason), age(f.Since, a.Time), messageOf(&f)})
			}
		}
	}
	return rows
}

func (a *AgentStatus) addressRows() (rows [][]string) {
	for _, r := range a.ReleasedIPs {
		if !r.Pending && a.Key == "" {
			continue
		}
		var tables []string
		for _, t := range r.Tables {
			tables = append(tables, fmt.Sprintf("%s: %d removed, %d kept (%s)", t.Target, t.Removed, t.Kept, t.Reason))
		}
		rows = append(rows, []string{fmt.Sprint(r.IP), fmt.Sprint(r.Pod), r.Reason, age(r.Since, a.Time), strings.Join(tables, ", ")})
	}
	return rows
}
