//go:build unix

// Command controlplane runs a real etcd and a real kube-apiserver, for the demo, the tests and the benchmarks.
//
//	controlplane --dir DIR --kubeconfig FILE [--port N] [-- kube-apiserver flags]
//
// The programs etcd and kube-apiserver lie in the folder that this one lies in: build.sh puts all three there.
// Both run in DIR, so relative paths in kube-apiserver flags are resolved against it.
//
// Everything it writes lies below DIR. FILE, a kubeconfig with every right, appears when /readyz answers; until then a
// file of that name is absent. SIGTERM or SIGINT ends it cleanly; the exit status is 0 then. Started again on the same
// DIR it continues with the same data and the same credentials. The log goes to standard error.
//
// Nothing here is for production: fsync is off, so a power loss loses data.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io/fs"
	"os"
	"os/signal"
	"path/filepath"
	"runtime"
	"syscall"
	"time"
)

// On Linux a program dies with the thread that started it. The main goroutine stays on the main thread, which lasts as
// long as this process.
func init() { runtime.LockOSThread() }

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM, os.Interrupt)
	defer stop()
	context.AfterFunc(ctx, stop) // a second signal ends it at once
	if err := run(ctx, os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, "controlplane:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context, args []string) error {
	flags := flag.NewFlagSet("controlplane", flag.ExitOnError)
	dir := flags.String("dir", "", "folder for data, certificates and keys; made when it is missing")
	kubeconfig := flags.String("kubeconfig", "", "file to write when the API server is ready")
	port := flags.Int("port", 0, "port of the API server on 127.0.0.1; 0 takes a free one")
	if err := flags.Parse(args); err != nil {
		return err
	}
	if *dir == "" || *kubeconfig == "" {
		return errors.New("--dir and --kubeconfig are required")
	}
	root, err := filepath.Abs(*dir)
	if err != nil {
		return err
	}
	if err := os.MkdirAll(root, 0o700); err != nil {
		return err
	}
	lock, err := lockFolder(root)
	if err != nil {
		return err
	}
	defer lock.Close()
	if err := os.Remove(*kubeconfig); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("remove the kubeconfig of an earlier run: %w", err)
	}
	creds, err := loadCredentials(root)
	if err != nil {
		return err
	}

	serverPort, err := reservePort(*port)
	if err != nil {
		return fmt.Errorf("reserve port %d for the API server: %w", *port, err)
	}
	defer serverPort.release()

	etcd, err := start("etcd", root, etcdFlags(root))
	if err != nil {
		return err
	}
	defer etcd.kill()
	server, err := start("kube-apiserver", root, append(serverFlags(root, serverPort.number, creds), flags.Args()...))
	if err != nil {
		return err
	}
	defer server.kill()
	// Whoever measures the API server finds it by this.
	if err := os.WriteFile(filepath.Join(root, "kube-apiserver.pid"), fmt.Appendln(nil, server.cmd.Process.Pid),
		0o600); err != nil {
		return err
	}

	address := fmt.Sprintf("https://127.0.0.1:%d", serverPort.number)
	waiting, stopWaiting := context.WithTimeout(ctx, 2*time.Minute)
	defer stopWaiting()
	ready := make(chan error, 1)
	go func() { ready <- waitReady(waiting, address, creds) }()
	select {
	case err := <-ready:
		if ctx.Err() != nil {
			return nil // asked to end before anybody was told that it runs
		}
		if err != nil {
			return err
		}
	case <-etcd.ended:
		return etcd.unexpectedEnd()
	case <-server.ended:
		return server.unexpectedEnd()
	}

	if err := writeKubeconfig(*kubeconfig, address, creds); err != nil {
		return fmt.Errorf("write the kubeconfig: %w", err)
	}
	fmt.Printf("ready: %s %s\n", address, *kubeconfig)
	select {
	case <-ctx.Done():
		// The API server first: it still writes while it ends.
		return errors.Join(server.stop(), etcd.stop())
	case <-etcd.ended:
		return etcd.unexpectedEnd()
	case <-server.ended:
		return server.unexpectedEnd()
	}
}

// lockFolder locks dir until the returned file is closed, and fails at once if another control plane uses it: two would
// destroy each other's data.
func lockFolder(dir string) (*os.File, error) {
	lock, err := os.OpenFile(filepath.Join(dir, "lock"), os.O_CREATE|os.O_WRONLY, 0o600)
	if err != nil {
		return nil, err
	}
	if err := syscall.Flock(int(lock.Fd()), syscall.LOCK_EX|syscall.LOCK_NB); err != nil {
		lock.Close()
		return nil, fmt.Errorf("lock %s, which another control plane may be using: %w", dir, err)
	}
	return lock, nil
}
