package main

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"syscall"
	"time"

	"github.com/vishvananda/netlink"
	discoveryv1 "k8s.io/api/discovery/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/unstale/unstale/dataplane/backend"
	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/apiserver"
)

var (
	serviceIP = netip.MustParseAddr("10.96.0.80")
	web1IP    = netip.MustParseAddr("10.244.2.7")
	web2IP    = netip.MustParseAddr("10.244.2.8")

	endpointSlices = discoveryv1.SchemeGroupVersion.WithResource("endpointslices")
)

// showDeadBackend shows an agent resetting a connection whose backend has died on another node.
func (d *demo) showDeadBackend(ctx context.Context) error {
	local, remote := d.network.local, d.network.remote
	printLine("When a Service's backend dies without closing its connections, its clients hang. A client runs on %s, and a second", kernelNode)
	printLine("private network namespace stands for the node of the backends, web-1 and web-2.")

	var listener net.Listener
	err := remote.Do(func() (err error) {
		listener, err = net.Listen("tcp4", ":8080")
		return err
	})
	if err != nil {
		return err
	}
	defer listener.Close()
	go serve(listener)
	if err := d.cluster.createBackend(ctx, "web-1", web1IP); err != nil {
		return err
	}
	if err := d.waitForKernelTarget(ctx, backend.TargetName); err != nil {
		return err
	}
	conn, err := d.network.connect(web1IP)
	if err != nil {
		return err
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })() // so that Ctrl-C interrupts a read
	printCheck("The client is connected to the Service %s, and web-1 (%s) answers.", serviceIP, web1IP)

	err = errors.Join(
		remote.Do(func() error { return netlink.AddrDel(loopback, hostAddress(web1IP)) }),
		local.Do(func() error { return routeService(serviceIP, web2IP) }),
		d.cluster.createBackend(ctx, "web-2", web2IP),
	)
	if err != nil {
		return err
	}
	fmt.Fprintln(conn, "request")
	if _, err := readAnswer(conn, time.Second); !errors.Is(err, os.ErrDeadlineExceeded) {
		return fmt.Errorf("the client got the error %v, want it to hang", err)
	}
	printCheck("web-1 has died. The client hangs, because its node's conntrack entry for the connection still leads there.")

	printLine("The pod web-1 is deleted, so the agent removes that entry after the grace period.")
	deleted := time.Now()
	if err := d.cluster.deleteBackend(ctx, "web-1"); err != nil {
		return err
	}
	if _, err := readAnswer(conn, framework.Timeout); !errors.Is(err, syscall.ECONNRESET) {
		return fmt.Errorf("the client got the error %v, want a reset", err)
	}
	hung := time.Since(deleted)
	newConn, err := d.network.connect(web2IP)
	if err != nil {
		return err
	}
	defer newConn.Close()
	printCheck("The connection was reset after %.0fs. The client has reconnected, and web-2 (%s) answers.", hung.Seconds(), web2IP)
	return nil
}

// loopback holds the pods' IPs on the remote node.
var loopback = &netlink.Device{LinkAttrs: netlink.LinkAttrs{Name: "lo"}}

func hostAddress(ip netip.Addr) *netlink.Addr {
	return &netlink.Addr{IPNet: netlink.NewIPNet(ip.AsSlice())}
}

// connectNodes links the two nodes, gives the pods' IPs to the remote one, and routes the Service to web-1.
func connectNodes(local, remote *framework.NetNS) error {
	configure := func(ip, peer net.IP) error {
		link, err := netlink.LinkByName("eth0")
		if err != nil {
			return err
		}
		return cmp.Or(
			netlink.AddrAdd(link, &netlink.Addr{IPNet: &net.IPNet{IP: ip, Mask: net.CIDRMask(24, 32)}}),
			netlink.LinkSetUp(link),
			netlink.RouteAdd(&netlink.Route{Gw: peer}),
		)
	}
	localIP, remoteIP := net.IP{172, 31, 0, 1}, net.IP{172, 31, 0, 2}
	return cmp.Or(
		local.Do(func() error {
			veth := &netlink.Veth{LinkAttrs: netlink.LinkAttrs{Name: "eth0"}, PeerName: "eth0", PeerNamespace: remote.PID()}
			_, err := netlink.ConntrackTableList(netlink.ConntrackTable, netlink.FAMILY_V4)
			// The agent needs this setting, which some kernels hide in a user namespace.
			timestampsErr := os.WriteFile("/proc/sys/net/netfilter/nf_conntrack_timestamp", []byte("1\n"), 0)
			return cmp.Or(err, timestampsErr, netlink.LinkAdd(veth), configure(localIP, remoteIP), routeService(serviceIP, web1IP))
		}),
		remote.Do(func() error {
			return cmp.Or(configure(remoteIP, localIP),
				netlink.AddrAdd(loopback, hostAddress(web1IP)), netlink.AddrAdd(loopback, hostAddress(web2IP)))
		}),
	)
}

// serve answers each line with the IP that received it.
func serve(listener net.Listener) {
	for {
		conn, err := listener.Accept()
		if err != nil {
			return
		}
		go func() {
			defer conn.Close()
			for lines := bufio.NewScanner(conn); lines.Scan(); {
				fmt.Fprintln(conn, conn.LocalAddr().(*net.TCPAddr).IP)
			}
		}()
	}
}

// connect opens a connection to the Service, and checks that the backend with the given IP answers.
func (n *network) connect(ip netip.Addr) (net.Conn, error) {
	conn, err := n.dial(serviceIP.String() + ":8080")
	if err != nil {
		return nil, err
	}
	fmt.Fprintln(conn, "request")
	if answer, err := readAnswer(conn, time.Minute); answer != ip.String() {
		conn.Close()
		return nil, fmt.Errorf("the client got the answer %q and the error %v, want an answer from %s", answer, err, ip)
	}
	return conn, nil
}

func readAnswer(conn net.Conn, timeout time.Duration) (string, error) {
	conn.SetReadDeadline(time.Now().Add(timeout))
	line, _, err := bufio.NewReader(conn).ReadLine()
	return string(line), err
}

// createRunningPod creates a pod with the status that its kubelet would report.
func (c *cluster) createRunningPod(ctx context.Context, name, node string, ip netip.Addr) error {
	return c.createPod(ctx, fmt.Sprintf(`apiVersion: v1
kind: Pod
metadata: {name: %s}
spec: {nodeName: %s, containers: [{name: app, image: app}]}
status: {phase: Running, podIP: %s}`, name, node, ip))
}

// createBackend creates a running pod on another node, and an EndpointSlice for it, as the controller would.
func (c *cluster) createBackend(ctx context.Context, name string, ip netip.Addr) error {
	const namespace = metav1.NamespaceDefault
	if err := c.createRunningPod(ctx, name, "backend-node", ip); err != nil {
		return err
	}
	pod, err := c.client.Resource(apiserver.Pods).Namespace(namespace).Get(ctx, name, metav1.GetOptions{})
	if err != nil {
		return err
	}
	return c.create(ctx, endpointSlices, namespace, fmt.Sprintf(`apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata:
  name: %[1]s
  labels: {kubernetes.io/service-name: web, endpointslice.kubernetes.io/managed-by: endpointslice-controller.k8s.io}
addressType: IPv4
ports: [{port: 8080}]
endpoints:
- {addresses: [%[2]s], nodeName: backend-node, targetRef: {kind: Pod, namespace: default, name: %[1]s, uid: %[3]q}}`,
		name, ip, pod.GetUID()))
}

// deleteBackend reverts createBackend.
func (c *cluster) deleteBackend(ctx context.Context, name string) error {
	return errors.Join(
		c.deletePod(ctx, name),
		c.client.Resource(endpointSlices).Namespace(metav1.NamespaceDefault).Delete(ctx, name, metav1.DeleteOptions{}),
	)
}
