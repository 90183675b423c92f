package main

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"os/exec"
	"path/filepath"
	"slices"
	"time"

	"github.com/unstale/unstale/agent/server"
	"github.com/unstale/unstale/status"
)

// debugURL returns the URL of a path on the debug endpoint of kernelNode's agent.
func debugURL(path string) string {
	return fmt.Sprintf("http://127.0.0.1:%d%s", debugPort(kernelNode), path)
}

// dial opens a TCP connection from the network of the agents.
func (n *network) dial(address string) (conn net.Conn, err error) {
	err = n.do(func() (err error) {
		conn, err = net.DialTimeout("tcp4", address, time.Minute)
		return err
	})
	return conn, err
}

// getDebug requests a path from the debug endpoint of kernelNode's agent. It decodes the response into result, and also
// returns it as text.
func (d *demo) getDebug(path string, result any) (string, error) {
	dial := func(_ context.Context, _, address string) (net.Conn, error) { return d.network.dial(address) }
	client := &http.Client{Transport: &http.Transport{DialContext: dial, DisableKeepAlives: true}, Timeout: time.Minute}
	response, err := client.Get(debugURL(path))
	if err != nil {
		return "", err
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	if err != nil {
		return "", err
	}
	if response.StatusCode != http.StatusOK {
		return "", fmt.Errorf("GET %s: %s: %s", path, response.Status, body)
	}
	return string(body), json.Unmarshal(body, result)
}

// showDebugEndpoint asks an agent who owns the policy, and verifies that the answer is one of the running agents.
func (d *demo) showDebugEndpoint(ctx context.Context) error {
	const path = "/debug/owners?target=" + policyTarget
	return retry(ctx, "wait for the owner of the policy", func() error {
		var owners struct{ Items []server.Owner }
		body, err := d.getDebug(path, &owners)
		if err != nil {
			return err
		}
		// Until the agent is active, it lists only possible owners, under a key without the policy's name.
		const key = "config.nri/topologyawarepolicies/" + policyNamespace + "/" + policyName
		i := slices.IndexFunc(owners.Items, func(o server.Owner) bool { return o.Key == key })
		if i < 0 || d.agents.running[owners.Items[i].Owner] == nil {
			return fmt.Errorf("got %s", body)
		}
		printCheck("GET %s says that %s now owns the policy.", debugURL(path), owners.Items[i].Owner)
		return nil
	})
}

// saveScreenshot saves the status page of kernelNode's agent as a PNG file, once every target has a result.
func (d *demo) saveScreenshot(ctx context.Context, file string) error {
	for _, err := range []error{d.network.ipsetErr, d.network.bpfErr, d.network.serviceErr} {
		if err != nil {
			return fmt.Errorf("the screenshot must show the kernel tables, but one of them requires %w", err)
		}
	}
	err := retry(ctx, "wait for the results of all targets", func() error {
		var targets struct{ Items []status.TargetReport }
		body, err := d.getDebug("/debug/targets", &targets)
		unsettled := func(t status.TargetReport) bool { return t.State != status.OK && t.State != status.NotInstalled }
		if err == nil && slices.ContainsFunc(targets.Items, unsettled) {
			return fmt.Errorf("got %s", body)
		}
		return err
	})
	if err != nil {
		return err
	}

	// 1,120 pixels is the narrowest window in which the page has tables, so its text is as large as possible in the quickstart.
	// The height ends the picture below the findings.
	cmd := exec.CommandContext(ctx, "chromium", "--headless", "--no-sandbox", "--hide-scrollbars", "--disable-gpu",
		"--user-data-dir="+filepath.Join(d.dir, "chromium"), "--force-device-scale-factor=2", "--window-size=1120,1906",
		"--run-all-compositor-stages-before-draw", "--screenshot="+file, debugURL("/"))
	return d.network.do(func() error {
		if output, err := cmd.CombinedOutput(); err != nil {
			return fmt.Errorf("run chromium: %w: %s", err, output)
		}
		return nil
	})
}
