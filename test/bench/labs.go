package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"runtime/debug"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"sigs.k8s.io/yaml"

	"github.com/unstale/unstale/deploy"
	"github.com/unstale/unstale/gossip"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/test/apiserver"
	"github.com/unstale/unstale/test/lab"
	"github.com/unstale/unstale/test/network"
)

const (
	labAgent      = "unstale-lab" // the user agent's first part
	labStarts     = 50            // agents a second
	labStartLimit = 10 * time.Minute
	labProgress   = 10 * time.Second
	labReport     = "unstale" // the SweepReport
	// labBytesPerAgent sets the soft memory limit. With 1,000 members, an agent's live heap is 2 to 3 MB.
	labBytesPerAgent = 8 << 20
	// noFailureSlowdown is the probe slowdown for scenarios in which no agent crashes. A cold start saturates the shared
	// CPUs, so probes time out, and the false suspicions and their refutations prolong the overload.
	noFailureSlowdown = 120
	// labMaxInFlight allows 32,000 packets per second at a 1 ms delay, twice the peak gossip rate of 1,000 members.
	labMaxInFlight = 32
)

// labSlower is how many times less often than usual n members probe one another, so that they fit on two CPUs.
func labSlower(n int) int { return 1 + n/300 }

// ownerOf is the node whose agent owns a key, where all agents are alike.
func ownerOf(nodes []string, key string) string {
	members := make([]*gossip.Member, len(nodes))
	for i, node := range nodes {
		members[i] = &gossip.Member{Name: node}
	}
	return gossip.Owner(members, key, nil)
}

// A crowd is many agents in this process, a control plane that counts, and all versions of the SweepReport that they
// share.
type crowd struct {
	*session
	*cluster
	*lab.Lab
	log    auditLog
	report *versionLog
	nodes  []string
	config string
}

// gather starts a control plane and an agent for each of n Nodes, and waits until all have published their keys.
func (s *session) gather(ctx context.Context, n, probeSlowdown int, config string) (c *crowd, err error) {
	c = &crowd{session: s, nodes: nodeNames(n), config: config}
	// A thousand agents' memory, looked through as often as usual, would take a good part of the CPUs from them.
	debug.SetGCPercent(400)
	debug.SetMemoryLimit(max(int64(n), 1000) * labBytesPerAgent)
	if c.cluster, c.log, err = s.startAudited(ctx); err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			err = errors.Join(err, c.close())
		}
	}()
	if err := c.installReport(ctx); err != nil {
		return nil, err
	}
	if c.report, err = c.watchVersions(ctx, status.SweepReports, "", labReport); err != nil {
		return nil, err
	}
	s.logf("create %d Nodes", n)
	if err := c.createNodes(ctx, newNodes(c.nodes)); err != nil {
		return nil, err
	}
	folder, err := os.MkdirTemp(s.scratch, "lab-")
	if err != nil {
		return nil, fmt.Errorf("make a folder for the agents: %w", err)
	}
	c.Lab, err = lab.New(lab.Options{
		API: c.server.Config(), Folder: folder, Config: config,
		Network: &network.Network{Delay: time.Millisecond, Slower: probeSlowdown, MaxInFlight: labMaxInFlight},
	})
	if err != nil {
		return nil, err
	}
	return c, c.startAgents(ctx, c.nodes)
}

// startAgents starts agents and waits until all nodes' keys are there.
func (c *crowd) startAgents(ctx context.Context, nodes []string) error {
	c.logf("start %d agents", len(nodes))
	begun := time.Now()
	err := c.Play(ctx, lab.Event{Do: lab.Start, Nodes: nodes,
		Over: time.Duration(len(nodes)) * time.Second / labStarts})
	if err != nil {
		return err
	}
	var last version
	told := time.Now()
	err = await(ctx, "all agents have published their keys", labStartLimit, 100*time.Millisecond,
		func() (done bool, err error) {
			last, err = c.report.last()
			if time.Since(told) > labProgress {
				told = time.Now()
				c.logf("%d agents have started, %d keys are there", c.Said(appliedMessage), last.keys)
			}
			return last.keys == len(c.nodes), err
		})
	if err != nil {
		return fmt.Errorf("%w: %d of %d\n%s", err, last.keys, len(c.nodes), c.Report())
	}
	memory := "unknown"
	if u, ok := standing(os.Getpid()); ok {
		memory = fmt.Sprintf("%d MB", u.memory>>20)
	}
	c.logf("all keys are there after %s; this process with all agents takes %s", time.Since(begun).Round(time.Second),
		memory)
	return nil
}

// close ends agents and control plane.
func (c *crowd) close() error {
	if c.Lab != nil {
		c.Lab.Close()
	}
	return c.cluster.close()
}

// installReport makes the SweepReport.
func (c *crowd) installReport(ctx context.Context) error {
	definition, object := &unstructured.Unstructured{}, &unstructured.Unstructured{}
	if err := errors.Join(yaml.Unmarshal([]byte(deploy.SweepReportCRD), &definition.Object),
		yaml.Unmarshal([]byte(deploy.SweepReport), &object.Object)); err != nil {
		return fmt.Errorf("decode the SweepReport: %w", err)
	}
	if _, err := c.client.Resource(apiserver.CRDs).Create(ctx, definition, metav1.CreateOptions{}); err != nil {
		return fmt.Errorf("define SweepReport: %w", err)
	}
	return await(ctx, "the SweepReport can be made", installLimit, 50*time.Millisecond, func() (bool, error) {
		_, err := c.client.Resource(status.SweepReports).Create(ctx, object, metav1.CreateOptions{})
		return err == nil, nil
	})
}
