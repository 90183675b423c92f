package main

import (
	"context"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"

	"github.com/unstale/unstale/deploy"
	"github.com/unstale/unstale/gossip"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// agents prepares the fleet: a gossip key, and the SweepReport.
func (c *cluster) agents(ctx context.Context, tool *tool, dir string) (*fleet, error) {
	f := &fleet{tool: tool, dir: dir, agents: map[string]*exec.Cmd{}, ended: map[string]chan error{}}
	if err := os.WriteFile(filepath.Join(dir, "gossip.key"), []byte(gossip.GenerateKey()+"\n"), 0o600); err != nil {
		return nil, err
	}
	if err := c.create(ctx, apiserver.CRDs, "", deploy.SweepReportCRD); err != nil {
		return nil, err
	}
	return f, c.create(ctx, sweepReports, "", deploy.SweepReport)
}

// play lets nodes go in every way there is, and checks what becomes of their keys.
func (f *fleet) play(ctx context.Context, c *cluster) error {
	var mu sync.Mutex
	gone := map[string]bool{} // guarded by mu
	watching, stopWatching := context.WithCancel(ctx)
	defer stopWatching()
	guard, err := c.watch(watching, func(name string) bool {
		mu.Lock()
		defer mu.Unlock()
		return !gone[name]
	})
	if err != nil {
		return err
	}
	leaves := func(name string) {
		mu.Lock()
		defer mu.Unlock()
		gone[name] = true
	}

	step("An agent on each node, on 127.0.0.11 to 15. They find one another by gossip, and agree which of them " +
		"cleans the policy")
	for i, name := range living {
		if err := f.start(name, i); err != nil {
			return err
		}
	}
	if err := c.inReport(ctx, living); err != nil {
		return f.explain(err)
	}
	fmt.Println("    ✓ the SweepReport has all five agents")
	if err := c.goes(ctx, departed...); err != nil {
		return f.explain(err)
	}
	remover, err := f.remover(departed[0])
	if err != nil {
		return f.explain(err)
	}
	fmt.Printf("    %s removed them, and logged what puts each back:\n", remover)
	if err := f.say(remover, " removing "); err != nil {
		return err
	}
	owner, err := c.waitForOwner(ctx)
	if err != nil {
		return f.explain(err)
	}
	fmt.Printf("    the owner of the policy is %s\n", owner)
	others := slices.DeleteFunc(slices.Clone(living), func(name string) bool { return name == owner })

	leaver := others[0]
	step(fmt.Sprintf("%s leaves: its Node is deleted, and its agent gets SIGTERM. Its entry in the SweepReport goes "+
		"before it ends;\n"+
		"    the owner removes the node's key in the policy a grace (%s) later", leaver, grace))
	leaves(leaver)
	if err := c.deleteNode(ctx, leaver); err != nil {
		return err
	}
	exit, err := f.signal(leaver, syscall.SIGTERM)
	if err != nil {
		return err
	}
	if exit != 0 {
		return f.explain(fmt.Errorf("the agent of %s ended with status %d", leaver, exit))
	}
	status, err := c.getReport(ctx)
	if err != nil {
		return err
	}
	if _, ok := status.Nodes[leaver]; ok {
		return f.explain(fmt.Errorf("%s has ended, and is still in the SweepReport", leaver))
	}
	if err := c.goes(ctx, leaver); err != nil {
		return f.explain(err)
	}

	victim := others[1]
	step(fmt.Sprintf("%s loses its power: its agent is killed with SIGKILL, and its Node is deleted. So does %s, "+
		"the owner itself.\n"+
		"    Gossip notices within about 10 s. The next owner waits a grace (%s), and removes both keys", victim, owner,
		grace))
	for _, name := range []string{victim, owner} {
		leaves(name)
		if _, err := f.signal(name, syscall.SIGKILL); err != nil {
			return err
		}
		if err := c.deleteNode(ctx, name); err != nil {
			return err
		}
	}
	if err := c.goes(ctx, victim, owner); err != nil {
		return f.explain(err)
	}
	heir, err := f.remover(owner)
	if err != nil {
		return f.explain(err)
	}
	if heir == owner {
		return f.explain(fmt.Errorf("the key of %s was removed by itself, although it was dead", owner))
	}
	fmt.Printf("    ✓ removed by %s, the next owner\n", heir)

	step("What is left")
	if err := c.show(ctx); err != nil {
		return err
	}
	if err := c.expect(ctx, "the keys of the two living nodes are there, all others are gone", others[2:]); err != nil {
		return err
	}
	if err := c.expectUntouched(ctx); err != nil {
		return err
	}
	stopWatching()
	<-guard.done
	if guard.lost != nil {
		return guard.lost
	}
	fmt.Printf("    ✓ in none of the %d states that the policy was in did a living node's key lack\n", guard.seen)
	return nil
}

// explain adds what the agents logged last.
func (f *fleet) explain(err error) error {
	for _, name := range slices.Sorted(maps.Keys(f.agents)) {
		text, readErr := os.ReadFile(f.log(name))
		if readErr != nil {
			continue
		}
		lines := strings.Split(strings.TrimSpace(string(text)), "\n")
		err = fmt.Errorf("%w\n%s logged:\n    %s", err, name, strings.Join(lines[max(0, len(lines)-15):], "\n    "))
	}
	return err
}
