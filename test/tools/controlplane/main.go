//go:build unix

// Command controlplane runs etcd and kube-apiserver for the tests, the demo and the benchmarks.
//
//	controlplane --dir DIR --kubeconfig FILE [--port N] [-- kube-apiserver flags]
//
// Both binaries must be next to this executable, where build.sh installs them. They run in DIR, so relative paths in
// kube-apiserver flags are resolved against it. Data and credentials are stored in DIR and reused after a restart.
//
// FILE is an admin kubeconfig. It is deleted at startup, and written once /readyz succeeds. Logs go to standard error.
// On SIGTERM or SIGINT, the command shuts down gracefully and exits with status 0.
//
// Do not use it in production: etcd runs without fsync.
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

// Linux sends Pdeathsig when the thread that started a child exits. Pin the main goroutine to the main thread, which
// lives as long as the process.
func init() { runtime.LockOSThread() }

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM, os.Interrupt)
	defer stop()
	context.AfterFunc(ctx, stop) // a second signal terminates immediately
	if err := run(ctx, os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, "controlplane:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context, args []string) error {
	flags := flag.NewFlagSet("controlplane", flag.ExitOnError)
	dir := flags.String("dir", "", "directory for data, certificates and keys; created if missing")
	kubeconfig := flags.String("kubeconfig", "", "file to write when the API server is ready")
	port := flags.Int("port", 0, "port of the API server on 127.0.0.1; 0 picks a free port")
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
	lock, err := lockDir(root)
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

	etcd, err := startProcess("etcd", root, etcdFlags(root))
	if err != nil {
		return err
	}
	defer etcd.kill()
	server, err := startProcess("kube-apiserver", root, append(serverFlags(root, serverPort.number, creds), flags.Args()...))
	if err != nil {
		return err
	}
	defer server.kill()
	// Benchmarks use the PID to measure the API server's resource usage.
	pidFile := filepath.Join(root, "kube-apiserver.pid")
	if err := os.WriteFile(pidFile, fmt.Appendln(nil, server.cmd.Process.Pid), 0o600); err != nil {
		return err
	}

	address := fmt.Sprintf("https://127.0.0.1:%d", serverPort.number)
	readyCtx, cancel := context.WithTimeout(ctx, 2*time.Minute)
	defer cancel()
	ready := make(chan error, 1)
	go func() { ready <- waitReady(readyCtx, address, creds) }()
	select {
	case err := <-ready:
		if ctx.Err() != nil {
			return nil // interrupted during startup
		}
		if err != nil {
			return err
		}
	case <-etcd.exited:
		return etcd.exitError()
	case <-server.exited:
		return server.exitError()
	}

	if err := writeKubeconfig(*kubeconfig, address, creds); err != nil {
		return fmt.Errorf("write the kubeconfig: %w", err)
	}
	fmt.Printf("ready: %s %s\n", address, *kubeconfig)
	select {
	case <-ctx.Done():
		// Stop the API server first, because it writes to etcd during shutdown.
		return errors.Join(server.stop(), etcd.stop())
	case <-etcd.exited:
		return etcd.exitError()
	case <-server.exited:
		return server.exitError()
	}
}

// lockDir locks dir until the returned file is closed. It fails immediately if another control plane holds the lock,
// because sharing the directory would corrupt the data.
func lockDir(dir string) (*os.File, error) {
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
