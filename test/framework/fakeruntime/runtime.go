// Package fakeruntime stands in for a node's container runtime, where a test or the demo plays the kubelet by writing the
// statuses of pods. It needs no privileges. For a real runtime, see package node.
package fakeruntime

import (
	"context"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/rest"
	cri "k8s.io/cri-api/pkg/apis/runtime/v1"

	"github.com/unstale/unstale/status/kube"
)

// maxTempDirLength leaves room for the socket's name, because its whole path is limited to 107 bytes.
const maxTempDirLength = 70

// Runtime serves the part of the CRI that agents use. A pod has a sandbox while it is Running and does not report that the sandbox
// is lost, and the sandbox has the IPs in the pod's status. The Runtime therefore protects no IP that a status does not.
type Runtime struct {
	cri.UnimplementedRuntimeServiceServer
	// Endpoint is the value for kernel.runtimeEndpoint.
	Endpoint string

	client    *kube.Client
	node, dir string
	server    *grpc.Server
	listed    sync.Map // of *cri.PodSandboxStatus by ID
}

// Start serves the sandboxes of a node's pods until Close is called.
func Start(config *rest.Config, node string) (*Runtime, error) {
	client, err := kube.NewClient(config, "fakeruntime")
	if err != nil {
		return nil, err
	}
	parent := os.TempDir()
	if len(parent) > maxTempDirLength || !filepath.IsAbs(parent) {
		parent = "/tmp"
	}
	dir, err := os.MkdirTemp(parent, "cri")
	if err != nil {
		return nil, err
	}
	socket := filepath.Join(dir, "cri.sock")
	listener, err := net.Listen("unix", socket)
	if err != nil {
		os.Remove(dir)
		return nil, err
	}

	r := &Runtime{Endpoint: "unix://" + socket, client: client, node: node, dir: dir, server: grpc.NewServer()}
	cri.RegisterRuntimeServiceServer(r.server, r)
	go r.server.Serve(listener)
	return r, nil
}

// New is like Start, but stops the Runtime when the test ends.
func New(t testing.TB, config *rest.Config, node string) *Runtime {
	t.Helper()
	r, err := Start(config, node)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(r.Close)
	return r
}

// Close stops serving, and removes the socket.
func (r *Runtime) Close() {
	r.server.Stop()
	os.RemoveAll(r.dir)
}

// ListPodSandbox reads the node's pods from the API server, so it never lags behind a status. It ignores the request's filter.
func (r *Runtime) ListPodSandbox(ctx context.Context, _ *cri.ListPodSandboxRequest) (*cri.ListPodSandboxResponse, error) {
	list := &cri.ListPodSandboxResponse{}
	opts := metav1.ListOptions{FieldSelector: "status.phase=Running,spec.nodeName=" + r.node}
	err := kube.Each(ctx, r.client, kube.Ref{Resource: kube.Pods}, opts, func(pod *corev1.Pod) error {
		if !slices.ContainsFunc(pod.Status.Conditions, isSandboxLost) {
			sandbox := sandboxOf(pod)
			r.listed.Store(sandbox.Id, sandbox)
			list.Items = append(list.Items, &cri.PodSandbox{Id: sandbox.Id, Metadata: sandbox.Metadata, State: sandbox.State})
		}
		return nil
	})
	return list, err
}

// PodSandboxStatus returns a sandbox as ListPodSandbox has seen it.
func (r *Runtime) PodSandboxStatus(_ context.Context, request *cri.PodSandboxStatusRequest) (*cri.PodSandboxStatusResponse, error) {
	sandbox, ok := r.listed.Load(request.PodSandboxId)
	if !ok {
		return nil, status.Error(codes.NotFound, "no such sandbox")
	}
	return &cri.PodSandboxStatusResponse{Status: sandbox.(*cri.PodSandboxStatus)}, nil
}

func isSandboxLost(c corev1.PodCondition) bool {
	return c.Type == corev1.PodReadyToStartContainers && c.Status == corev1.ConditionFalse
}

func sandboxOf(pod *corev1.Pod) *cri.PodSandboxStatus {
	network := &cri.PodSandboxNetworkStatus{}
	if ips := pod.Status.PodIPs; len(ips) > 0 && !pod.Spec.HostNetwork {
		network.Ip = ips[0].IP
		for _, ip := range ips[1:] {
			network.AdditionalIps = append(network.AdditionalIps, &cri.PodIP{Ip: ip.IP})
		}
	}
	return &cri.PodSandboxStatus{
		Id:       fmt.Sprint(pod.UID, pod.Status.PodIPs), // a real sandbox never changes its IPs, so clients cache them
		Metadata: &cri.PodSandboxMetadata{Namespace: pod.Namespace, Name: pod.Name, Uid: string(pod.UID)},
		State:    cri.PodSandboxState_SANDBOX_READY,
		Network:  network,
	}
}
