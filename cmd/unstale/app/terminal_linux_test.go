package app

import (
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unstale/unstale/test/framework"
)

const (
	ctrlC           = "\x03"
	ctrlD           = "\x04"
	prompt          = "[y/N] "
	exitInterrupted = exitSignal + int(syscall.SIGINT)
)

// terminal runs a command with a pseudo-terminal as its controlling terminal.
type terminal struct {
	t      *testing.T
	cmd    *exec.Cmd
	master *os.File
	output string
}

// startInTerminal connects the standard streams that are not set yet to a new terminal, and starts the command.
func startInTerminal(t *testing.T, cmd *exec.Cmd) *terminal {
	t.Helper()
	master, err := os.OpenFile("/dev/ptmx", os.O_RDWR|unix.O_NOCTTY, 0)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { master.Close() })

	// Unlock and open the other end of the pseudo-terminal, as unlockpt and ptsname do.
	if err := unix.IoctlSetPointerInt(int(master.Fd()), unix.TIOCSPTLCK, 0); err != nil {
		t.Fatal(err)
	}
	number, err := unix.IoctlGetInt(int(master.Fd()), unix.TIOCGPTN)
	if err != nil {
		t.Fatal(err)
	}
	tty, err := os.OpenFile(fmt.Sprint("/dev/pts/", number), os.O_RDWR|unix.O_NOCTTY, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer tty.Close()

	if cmd.Stdin == nil {
		cmd.Stdin = tty
	}
	if cmd.Stdout == nil {
		cmd.Stdout = tty
	}
	cmd.Stderr = tty
	// Ctty is a file descriptor of the child. Only standard error is always the terminal.
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Setctty: true, Ctty: syscall.Stderr}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	watchdog := time.AfterFunc(framework.Timeout, func() { cmd.Process.Kill() }) // turns a hang into a failure of this test
	t.Cleanup(func() { watchdog.Stop() })
	return &terminal{t: t, cmd: cmd, master: master}
}

// waitFor reads the output until it contains substring, and fails the test if the command exits first.
func (p *terminal) waitFor(substring string) *terminal {
	p.t.Helper()
	buffer := make([]byte, 4096)
	for !strings.Contains(p.output, substring) {
		n, err := p.master.Read(buffer)
		p.output += string(buffer[:n])
		if err != nil {
			p.t.Fatalf("the command exited without printing %q:\n%s", substring, p.output)
		}
	}
	return p
}

// send types the keys.
func (p *terminal) send(keys string) *terminal {
	p.t.Helper()
	if _, err := p.master.WriteString(keys); err != nil {
		p.t.Fatal(err)
	}
	return p
}

// erasedText matches status lines that the command has overwritten.
var erasedText = regexp.MustCompile(`(?m)^.*\r\x1b\[K`)

// wait waits for the command to exit. It returns the exit code, and the text that remains on the screen as stdout.
func (p *terminal) wait() result {
	rest, _ := io.ReadAll(p.master) // it ends with EIO when the command exits
	p.output += string(rest)
	p.cmd.Wait()

	screen := strings.ReplaceAll(p.output, "\r\n", "\n")
	screen = erasedText.ReplaceAllString(screen, "")
	return result{code: p.cmd.ProcessState.ExitCode(), stdout: screen}
}

// TestSweepPrompt verifies that an interactive sweep removes entries only if the user confirms.
func TestSweepPrompt(t *testing.T) {
	f := newFixture(t)

	// Other answers, end of input and Ctrl-C all cancel the sweep.
	for _, keys := range []string{"\n", "no\n", "yep\n", ctrlD} {
		startInTerminal(t, f.command("sweep")).waitFor(prompt).send(keys).wait().expect(t, exitOK, "Nothing was changed")
	}
	startInTerminal(t, f.command("sweep")).waitFor(prompt).send(ctrlC).wait().expect(t, exitInterrupted)

	// The user must see the plan, even if standard output is redirected.
	redirected := f.command("sweep")
	redirected.Stdout = io.Discard
	startInTerminal(t, redirected).waitFor("gone-a").waitFor(prompt).send("n\n").wait().expect(t, exitOK)
	f.expectNoWrites()

	// After a confirmation, the sweep shows its progress in a status line, which it erases at the end.
	tty := startInTerminal(t, f.command("sweep")).waitFor(prompt).send("y\n")
	const eraseLine = "\r\x1b[K"
	r := tty.waitFor("Removed 3 of 3"+eraseLine).wait().expect(t, exitOK)
	expectGolden(t, "sweep-terminal.txt", f.normalize(r.stdout))
	f.expectKeys(liveKeys)
}

// TestSweepPromptWhilePaused verifies that approval overrides enforce and paused, but not reportOnly.
func TestSweepPromptWhilePaused(t *testing.T) {
	f := newFixture(t)
	crd := f.installWidgets()
	f.applyWidget(crd, "shared", "status: {nodes: {gone-d: 1}}")
	f.configure("enforce: []\npaused: true\nentries:\n" + f.policyTarget("trusted: true") + "\n" +
		f.widgetTarget(crd, "widgets", "paths: [{path: status.nodes}], reportOnly: true"))

	startInTerminal(t, f.command("sweep")).waitFor("stopped on purpose").waitFor(prompt).send("y\n").wait().expect(t, exitOK)
	f.expectKeys(liveKeys)
	framework.Equal(t, statusKeys(f.getWidget(crd, "shared")), []string{"gone-d"})
}

// TestInterruptDuringCountdown verifies that Ctrl-C during the grace period removes nothing and leaves no undo file.
func TestInterruptDuringCountdown(t *testing.T) {
	f := newFixture(t)
	f.configure("entries:\n" + f.policyTarget("trusted: true, gracePeriod: 1h"))
	cmd := f.command("sweep", "nri") // a target with a long grace period is swept only if it is named
	tty := startInTerminal(t, cmd).waitFor(prompt).send("y\n").waitFor("Removal starts in ").send(ctrlC)
	tty.wait().expect(t, exitInterrupted, "Removed 0 of 3")
	f.expectNoWrites()
	if files, _ := os.ReadDir(cmd.Dir); len(files) > 0 {
		t.Errorf("got files %v, want no empty undo file", files)
	}
}

// TestSweepRemovesOnlyApprovedEntries verifies that a sweep skips entries that become stale or change while the user
// reads the plan.
func TestSweepRemovesOnlyApprovedEntries(t *testing.T) {
	f := newFixture(t)
	tty := startInTerminal(t, f.command("sweep")).waitFor("Remove 3 entries from context test? " + prompt)
	f.addKeys("gone-b", "gone-d") // modifies an approved entry, and adds a stale one

	r := tty.send("y\n").wait().expect(t, exitOK)
	_, summary, _ := strings.Cut(r.stdout, "Press Ctrl-C to cancel.\n")
	expectGolden(t, "sweep-skipped.txt", f.normalize(summary))

	// Only gone-a and gone-c were both approved and unchanged.
	f.expectKeys("gone-b gone-d n0 n1")
}

// TestPromptOverridesMaxStale verifies that a user can confirm a sweep that exceeds maxStale after seeing the warning.
func TestPromptOverridesMaxStale(t *testing.T) {
	f := newFixture(t)
	crd := f.createBacklog(8) // 8 of 10 entries are stale
	startInTerminal(t, f.command("sweep")).waitFor("8 of 10 node names are stale").waitFor(prompt).send("yes\n").wait().expect(t, exitOK)
	framework.Equal(t, statusKeys(f.getWidget(crd, "shared")), f.nodes)
}

// TestUndoPrompt verifies that an interactive undo restores entries only if the user confirms.
func TestUndoPrompt(t *testing.T) {
	f := newFixture(t)
	file := f.sweepToFile()
	startInTerminal(t, f.command("undo", file)).waitFor(prompt).send("n\n").wait().expect(t, exitOK, "Nothing was changed")
	startInTerminal(t, f.command("undo", file)).waitFor(prompt).send(ctrlC).wait().expect(t, exitInterrupted)
	f.expectKeys(liveKeys)

	// If the records come from standard input, the answer is still read from the terminal.
	piped := f.command("undo", "-")
	piped.Stdin = strings.NewReader(framework.ReadFile(t, file))
	r := startInTerminal(t, piped).waitFor(prompt).send("y\n").wait().expect(t, exitOK)
	expectGolden(t, "undo-terminal.txt", f.normalize(r.stdout))
	f.expectKeys(allKeys)
}

// TestUndoFileSurvivesFullDisk verifies that an entry is kept if its undo record cannot be saved, and that the other
// records remain usable. A file size limit interrupts a write in the middle of a record, as a full disk does.
func TestUndoFileSurvivesFullDisk(t *testing.T) {
	f := newFixture(t)
	crd := f.installWidgets()
	file := filepath.Join(t.TempDir(), "undo")
	f.applyWidget(crd, "big", "status: {nodes: {gone-x: "+strings.Repeat("x", 50_000)+"}}")
	f.applyWidget(crd, "small", "status: {nodes: {gone-y: 1}}")
	f.configure("entries:\n" + f.widgetTarget(crd, "widgets", "paths: [{path: status.nodes}]"))

	// The limit of 8 blocks fits the record of the small Widget, but not that of the big one.
	cmd := f.command("sweep", "--yes", "--undo-file", file)
	cmd.Path = "/bin/sh"
	cmd.Args = append([]string{"sh", "-c", `ulimit -f 8 && exec "$@"`, "sh"}, cmd.Args...)
	runCommand(t, cmd).expect(t, exitFailed, "Removed 1 of 2", "save undo records")
	framework.Equal(t, statusKeys(f.getWidget(crd, "big")), []string{"gone-x"})
	framework.Equal(t, len(statusKeys(f.getWidget(crd, "small"))), 0)

	f.run("undo", file, "--yes").expect(t, exitOK, "1 restored")
	framework.Equal(t, statusKeys(f.getWidget(crd, "small")), []string{"gone-y"})
}
