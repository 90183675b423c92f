//go:build unix

package main

import (
	"fmt"
	"path/filepath"
)

// etcdURL names a Unix socket in the working directory of etcd and kube-apiserver. A socket needs no port reservation,
// which etcd 3.4 (the version on conda-forge) does not support. That version also requires the host:port form.
const etcdURL = "unix://etcd.sock:0"

// etcdFlags returns the flags of a single-member etcd that stores its data under dir.
func etcdFlags(dir string) []string {
	const peer = "http://127.0.0.1:0" // required, but unused
	return []string{
		"--data-dir=" + filepath.Join(dir, "etcd"),
		"--listen-client-urls=" + etcdURL, "--advertise-client-urls=" + etcdURL,
		"--listen-peer-urls=" + peer, "--initial-advertise-peer-urls=" + peer, "--initial-cluster=default=" + peer,
		"--unsafe-no-fsync",
		"--logger=zap", "--log-level=error",
		// The load tests write 5,000 objects of 130 KB. With their history, that exceeds the default quota of 2 GiB.
		"--quota-backend-bytes=8589934592",
		"--auto-compaction-mode=periodic", "--auto-compaction-retention=5m",
	}
}

// serverFlags returns the flags of a kube-apiserver that listens on 127.0.0.1:port. Later flags override them.
func serverFlags(dir string, port int, creds credentials) []string {
	return []string{
		"--etcd-servers=" + etcdURL,
		"--cert-dir=" + filepath.Join(dir, "certs"),
		"--bind-address=127.0.0.1", fmt.Sprintf("--secure-port=%d", port),
		"--permit-port-sharing", // the port is reserved, see reservePort
		"--advertise-address=127.0.0.1",
		"--endpoint-reconciler-type=none", // Endpoints cannot hold a loopback address
		"--service-cluster-ip-range=10.96.0.0/16",
		"--service-account-issuer=https://kubernetes.default.svc",
		"--service-account-key-file=" + creds.signingKeyFile,
		"--service-account-signing-key-file=" + creds.signingKeyFile,
		"--authorization-mode=Node,RBAC",
		"--token-auth-file=" + creds.tokenFile,
		// After draining in-flight requests, the server waits for open connections such as watches. This flag cuts that
		// wait from up to a minute to 2 s.
		"--shutdown-send-retry-after=true",
	}
}
