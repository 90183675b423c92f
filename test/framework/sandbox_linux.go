package framework

import (
	"fmt"
	"os/exec"
	"strings"
	"sync"
	"testing"
)

// AddSandbox creates a network namespace whose eth0 is the far end of a new veth link of the caller's namespace, and runs commands
// there, in the format of "ip -batch". The link has no host route, and eth0 is down, so that it gets no link-local address.
// The namespace lasts until the test ends, or until release is called.
func AddSandbox(t testing.TB, link, commands string) (release func()) {
	t.Helper()
	ns, err := NewNetNS()
	if err != nil {
		t.Fatal(err)
	}
	release = sync.OnceFunc(ns.Close)
	t.Cleanup(release)

	runIP := func(input string) error {
		cmd := exec.Command("ip", "-batch", "-")
		cmd.Stdin = strings.NewReader(input)
		if output, err := cmd.CombinedOutput(); err != nil {
			return fmt.Errorf("%w\n%s", err, output)
		}
		return nil
	}
	if err := runIP(fmt.Sprintf("link add %s up type veth peer name eth0 netns %d", link, ns.PID())); err != nil {
		t.Fatalf("create the link %s: %v", link, err)
	}
	if err := ns.Do(func() error { return runIP(commands) }); err != nil {
		t.Fatalf("configure the sandbox behind %s: %v", link, err)
	}
	return release
}
