package main

import (
	"crypto/sha256"
	"fmt"
	"net/netip"
	"strconv"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// nodeName returns an AWS-style node name, which is 40 bytes long for any i below 1,000,000.
func nodeName(i int) string {
	return fmt.Sprintf("ip-10-%03d-%03d.eu-west-1.compute.internal", i/1000, i%1000)
}

// nodeNames returns the first n node names.
func nodeNames(n int) []string {
	var names []string
	for i := range n {
		names = append(names, nodeName(i))
	}
	return names
}

func nodeAddress(i int) string { return fmt.Sprintf("10.%d.%d.%d", byte(i>>16), byte(i>>8), byte(i)) }

// nodePodCIDR returns subnet number i of 10.128.0.0/9.
func nodePodCIDR(i int) netip.Prefix {
	return netip.PrefixFrom(netip.AddrFrom4([4]byte{10, 128 | byte(i>>8), byte(i), 0}), 24)
}

// nodeFeatures are the labels of Node Feature Discovery, without their prefix.
var nodeFeatures = strings.Fields(`
	cpu-cpuid.ADX cpu-cpuid.AESNI cpu-cpuid.AVX cpu-cpuid.AVX2 cpu-cpuid.AVX512F cpu-cpuid.CMPXCHG8 cpu-cpuid.FMA3
	cpu-cpuid.FXSR cpu-cpuid.GFNI cpu-cpuid.IBPB cpu-cpuid.LAHF cpu-cpuid.MOVBE cpu-cpuid.SHA cpu-cpuid.STIBP
	cpu-cpuid.VAES cpu-cpuid.VMX cpu-cpuid.X87 cpu-cpuid.XSAVE cpu-hardware_multithreading cpu-rdt.RDTMBA
	kernel-config.NO_HZ memory-numa pci-10de.present pci-1d0f.present storage-nonrotationaldisk`)

// newNode returns a Node of a realistic size, with 36 labels from a cloud provider and Node Feature Discovery, and a
// full status. i varies its addresses and IDs.
func newNode(i int, name string) *corev1.Node {
	address, podCIDR := nodeAddress(i), nodePodCIDR(i).String()
	id := sha256Hex(i) // all IDs of the Node are cut from these random-looking digits
	instance := "i-0" + id[:16]
	return &corev1.Node{
		TypeMeta: metav1.TypeMeta{APIVersion: "v1", Kind: "Node"},
		ObjectMeta: metav1.ObjectMeta{
			Name:          name,
			Labels:        nodeLabels(i, name),
			ManagedFields: nodeStatusManagers,
			Annotations: map[string]string{
				"alpha.kubernetes.io/provided-node-ip":                   address,
				"csi.volume.kubernetes.io/nodeid":                        fmt.Sprintf(`{"ebs.csi.example.com":%q}`, instance),
				"nfd.node.kubernetes.io/feature-labels":                  strings.Join(nodeFeatures, ","),
				"node.alpha.kubernetes.io/ttl":                           "300",
				"volumes.kubernetes.io/controller-managed-attach-detach": "true",
			},
		},
		Spec: corev1.NodeSpec{
			PodCIDR:    podCIDR,
			PodCIDRs:   []string{podCIDR},
			ProviderID: "aws:///eu-west-1a/" + instance,
		},
		Status: corev1.NodeStatus{
			Addresses: []corev1.NodeAddress{
				{Type: corev1.NodeInternalIP, Address: address},
				{Type: corev1.NodeInternalDNS, Address: name},
				{Type: corev1.NodeHostName, Address: name},
			},
			Capacity:        nodeResources("64", "528183648Ki", "250"),
			Allocatable:     nodeResources("63770m", "519996768Ki", "250"),
			Conditions:      nodeConditions(),
			DaemonEndpoints: corev1.NodeDaemonEndpoints{KubeletEndpoint: corev1.DaemonEndpoint{Port: 10250}},
			Images:          nodeImages(i),
			NodeInfo: corev1.NodeSystemInfo{
				Architecture:            "amd64",
				OperatingSystem:         "linux",
				KernelVersion:           "6.12.40-63.114.x86_64",
				OSImage:                 "Linux 2023.8.20260707",
				ContainerRuntimeVersion: "containerd://2.1.4",
				KubeletVersion:          "v1.37.2",
				MachineID:               id[:32],
				SystemUUID:              formatUUID(id),
				BootID:                  formatUUID(id[28:]),
			},
		},
	}
}

// nodeStatusManagers are the managedFields with which a Node is created. The API server adds an entry that gives all
// fields outside of the status to the creator. A real Node divides those among more managers, at about the same size.
var nodeStatusManagers = []metav1.ManagedFieldsEntry{
	newStatusManager("kubelet", `"f:allocatable":{"f:cpu":{},"f:memory":{}},"f:images":{},"f:conditions":{`+
		`"k:{\"type\":\"DiskPressure\"}":{"f:lastHeartbeatTime":{}},"k:{\"type\":\"MemoryPressure\"}":{"f:lastHeartbeatTime":{}},`+
		`"k:{\"type\":\"PIDPressure\"}":{"f:lastHeartbeatTime":{}},"k:{\"type\":\"Ready\"}":{"f:lastHeartbeatTime":{}}}`),
	newStatusManager("cloud-controller-manager", `"f:conditions":{"k:{\"type\":\"NetworkUnavailable\"}":{"f:reason":{},"f:status":{}}}`),
	newStatusManager("nfd-master", `"f:capacity":{"f:hugepages-1Gi":{}}`),
}

func newStatusManager(name, fields string) metav1.ManagedFieldsEntry {
	return metav1.ManagedFieldsEntry{
		Manager:     name,
		Operation:   metav1.ManagedFieldsOperationUpdate,
		APIVersion:  "v1",
		Time:        new(metav1.Now()),
		Subresource: "status",
		FieldsType:  "FieldsV1",
		FieldsV1:    metav1.NewFieldsV1(`{"f:status":{` + fields + `}}`),
	}
}

// nodeLabels returns the labels of the Node with index i. The Nodes are spread over 3 zones and 20 node pools.
func nodeLabels(i int, name string) map[string]string {
	zone := fmt.Sprintf("eu-west-1%c", 'a'+i%3)
	labels := map[string]string{
		"beta.kubernetes.io/arch":          "amd64",
		"beta.kubernetes.io/instance-type": "m7i.16xlarge",
		"beta.kubernetes.io/os":            "linux",
		"kubernetes.io/arch":               "amd64",
		"kubernetes.io/hostname":           name,
		"kubernetes.io/os":                 "linux",
		"node.kubernetes.io/instance-type": "m7i.16xlarge",
		"node.kubernetes.io/pool":          fmt.Sprintf("workers-%d", i%20),
		"topology.ebs.csi.example.com":     zone,
		"topology.kubernetes.io/region":    "eu-west-1",
		"topology.kubernetes.io/zone":      zone,
	}
	for _, feature := range nodeFeatures {
		labels["feature.node.kubernetes.io/"+feature] = "true"
	}
	return labels
}

// nodeResources returns the capacity or the allocatable resources of a Node. The arguments are quantities.
func nodeResources(cpu, memory, pods string) corev1.ResourceList {
	return corev1.ResourceList{
		corev1.ResourceCPU:              resource.MustParse(cpu),
		corev1.ResourceMemory:           resource.MustParse(memory),
		corev1.ResourcePods:             resource.MustParse(pods),
		corev1.ResourceEphemeralStorage: resource.MustParse("104779756Ki"),
		"hugepages-1Gi":                 resource.MustParse("0"),
		"hugepages-2Mi":                 resource.MustParse("0"),
	}
}

// nodeConditions returns the conditions of a healthy Node.
func nodeConditions() []corev1.NodeCondition {
	since := metav1.NewTime(time.Date(2026, 7, 1, 12, 0, 0, 0, time.UTC))
	condition := func(kind corev1.NodeConditionType, status corev1.ConditionStatus, reason, message string) corev1.NodeCondition {
		return corev1.NodeCondition{
			Type:               kind,
			Status:             status,
			Reason:             reason,
			Message:            message,
			LastHeartbeatTime:  since,
			LastTransitionTime: since,
		}
	}
	return []corev1.NodeCondition{
		condition(corev1.NodeNetworkUnavailable, corev1.ConditionFalse, "RouteCreated",
			"RouteController created a route"),
		condition(corev1.NodeMemoryPressure, corev1.ConditionFalse, "KubeletHasSufficientMemory",
			"kubelet has sufficient memory available"),
		condition(corev1.NodeDiskPressure, corev1.ConditionFalse, "KubeletHasNoDiskPressure",
			"kubelet has no disk pressure"),
		condition(corev1.NodePIDPressure, corev1.ConditionFalse, "KubeletHasSufficientPID",
			"kubelet has sufficient PID available"),
		condition(corev1.NodeReady, corev1.ConditionTrue, "KubeletReady", "kubelet is posting ready status"),
	}
}

// nodeImages returns 20 of the 60 images in the cluster. The digests are as random as real ones, so that responses
// compress realistically.
func nodeImages(node int) []corev1.ContainerImage {
	const (
		imagesPerNode   = 20
		imagesInCluster = 60
	)
	firstImage := node * 7 // gives neighboring Nodes different but overlapping images
	var images []corev1.ContainerImage
	for n := range imagesPerNode {
		i := (firstImage + n) % imagesInCluster
		repository := fmt.Sprintf("registry.example.com/team-%d/service", i)
		images = append(images, corev1.ContainerImage{
			Names: []string{
				repository + "@sha256:" + sha256Hex(i),
				fmt.Sprintf("%s:v1.%d.%d", repository, i, i*7%10), // the version and the size are arbitrary
			},
			SizeBytes: int64(40_000_000 + 7_654_321*i),
		})
	}
	return images
}

// sha256Hex returns the SHA-256 hash of the decimal form of i, as 64 hexadecimal digits.
func sha256Hex(i int) string {
	hash := sha256.Sum256([]byte(strconv.Itoa(i)))
	return fmt.Sprintf("%x", hash)
}

// formatUUID formats the first 32 hexadecimal digits as a UUID.
func formatUUID(hex string) string {
	return hex[:8] + "-" + hex[8:12] + "-" + hex[12:16] + "-" + hex[16:20] + "-" + hex[20:32]
}
