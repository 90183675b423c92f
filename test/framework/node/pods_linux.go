package node

import (
	"context"
	"fmt"
	"os"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	cri "k8s.io/cri-api/pkg/apis/runtime/v1"
)

// Pod holds the metadata that a kubelet passes to the container runtime for a sandbox.
type Pod struct {
	Namespace, Name, UID string
	HostNetwork          bool
}

// RunPod creates a sandbox for the pod, as a kubelet would, and returns its ID and IPs.
func (c *Containerd) RunPod(ctx context.Context, p Pod) (id string, ips []string, err error) {
	err = c.withCRIClient(func(client cri.RuntimeServiceClient) error {
		logs, err := os.MkdirTemp(c.dir, "logs")
		if err != nil {
			return err
		}
		network := cri.NamespaceMode_POD
		if p.HostNetwork {
			network = cri.NamespaceMode_NODE
		}
		run, err := client.RunPodSandbox(ctx, &cri.RunPodSandboxRequest{Config: &cri.PodSandboxConfig{
			Metadata: &cri.PodSandboxMetadata{Namespace: p.Namespace, Name: p.Name, Uid: p.UID}, LogDirectory: logs,
			Linux: &cri.LinuxPodSandboxConfig{SecurityContext: &cri.LinuxSandboxSecurityContext{
				NamespaceOptions: &cri.NamespaceOption{Network: network}}},
		}})
		if err != nil {
			return fmt.Errorf("run the sandbox of pod %s: %w", p.Name, err)
		}
		id = run.PodSandboxId
		status, err := client.PodSandboxStatus(ctx, &cri.PodSandboxStatusRequest{PodSandboxId: id})
		if err != nil {
			return err
		}
		if network := status.Status.Network; network.GetIp() != "" {
			ips = append(ips, network.Ip)
			for _, ip := range network.AdditionalIps {
				ips = append(ips, ip.Ip)
			}
		}
		return nil
	})
	return id, ips, err
}

// StopPod stops a sandbox and tears down its network. The runtime lists the sandbox until RemovePod is called.
func (c *Containerd) StopPod(ctx context.Context, id string) error {
	return c.withCRIClient(func(client cri.RuntimeServiceClient) error {
		_, err := client.StopPodSandbox(ctx, &cri.StopPodSandboxRequest{PodSandboxId: id})
		return err
	})
}

// RemovePod removes a stopped sandbox.
func (c *Containerd) RemovePod(ctx context.Context, id string) error {
	return c.withCRIClient(func(client cri.RuntimeServiceClient) error {
		_, err := client.RemovePodSandbox(ctx, &cri.RemovePodSandboxRequest{PodSandboxId: id})
		return err
	})
}

// withCRIClient calls fn with a temporary connection to the runtime service.
func (c *Containerd) withCRIClient(fn func(cri.RuntimeServiceClient) error) error {
	conn, err := grpc.NewClient("unix:"+c.Socket, grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		return err
	}
	defer conn.Close()
	return fn(cri.NewRuntimeServiceClient(conn))
}
