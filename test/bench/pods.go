package main

import (
	"context"
	"encoding/binary"
	"fmt"
	"net/netip"
	"strings"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/serializer/protobuf"
	"k8s.io/apimachinery/pkg/types"
	"sigs.k8s.io/yaml"

	"github.com/unstale/unstale/test/framework/apiserver"
)

// With defaults and managedFields, a pod has about 7 KB of JSON.
const (
	podManifest = `
apiVersion: v1
kind: Pod
metadata:
  name: template
  generateName: web-7d4b9c6f58-
  namespace: ` + namespace + `
  labels: {app.kubernetes.io/name: web, app.kubernetes.io/instance: shop, pod-template-hash: 7d4b9c6f58}
  annotations: {prometheus.io/scrape: "true", prometheus.io/port: "9090"}
  ownerReferences:
  - {apiVersion: apps/v1, kind: ReplicaSet, name: web-7d4b9c6f58, uid: 0b1f6c1e-5a52-4c0e-9d43-7f1a2b3c4d5e, controller: true}
spec:
  containers:
  - name: web
    image: registry.example.com/shop/web:v1.42.0
    args: [--listen=:8080, --metrics=:9090]
    env:
    - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
    - {name: DATABASE_URL, value: "postgres://db.shop.svc:5432/shop"}
    ports: [{name: http, containerPort: 8080}, {name: metrics, containerPort: 9090}]
    readinessProbe: {httpGet: {path: /readyz, port: http}}
    livenessProbe: {httpGet: {path: /healthz, port: http}}
    resources: {requests: {cpu: 100m, memory: 256Mi}, limits: {memory: 512Mi}}
    volumeMounts: [{name: config, mountPath: /etc/web}]
  volumes: [{name: config, configMap: {name: web}}]
`
	podStatus = `
status:
  phase: Running
  startTime: TIME
  hostIP: 10.0.0.1
  podIP: 10.128.0.1
  conditions:
  - {type: PodReadyToStartContainers, status: "True", lastTransitionTime: TIME}
  - {type: Initialized, status: "True", lastTransitionTime: TIME}
  - {type: Ready, status: "True", lastTransitionTime: TIME}
  - {type: ContainersReady, status: "True", lastTransitionTime: TIME}
  - {type: PodScheduled, status: "True", lastTransitionTime: TIME}
  containerStatuses:
  - name: web
    image: registry.example.com/shop/web:v1.42.0
    imageID: registry.example.com/shop/web@sha256:DIGEST
    containerID: containerd://DIGEST
    ready: true
    started: true
    state: {running: {startedAt: TIME}}
    volumeMounts: [{name: config, mountPath: /etc/web}]
`
)

// createPods creates running pods, and spreads them over the nodes, which must be in the order of createNodes. The API
// server would need minutes for the two requests per pod. So it creates only a template, whose copies go into etcd.
func (c *cluster) createPods(ctx context.Context, count int, nodes []string) error {
	const account = "{apiVersion: v1, kind: ServiceAccount, metadata: {name: default, namespace: " + namespace + "}}"
	if err := c.createFromYAML(ctx, corev1.SchemeGroupVersion.WithResource("serviceaccounts"), account); err != nil {
		return err
	}
	if err := c.createFromYAML(ctx, apiserver.Pods, podManifest); err != nil {
		return err
	}
	patch, err := yaml.YAMLToJSON([]byte(strings.NewReplacer("TIME", `"2026-07-01T12:00:00Z"`, "DIGEST", sha256Hex(0)).Replace(podStatus)))
	if err != nil {
		return err
	}
	object, err := c.client.Resource(apiserver.Pods).Namespace(namespace).
		Patch(ctx, "template", types.MergePatchType, patch, metav1.PatchOptions{FieldManager: "kubelet"}, "status")
	if err != nil {
		return err
	}
	var template corev1.Pod
	if err := runtime.DefaultUnstructuredConverter.FromUnstructured(object.Object, &template); err != nil {
		return err
	}

	socket := fmt.Sprintf("unix:///proc/%d/cwd/etcd.sock:0", c.server.PID())
	etcd, err := grpc.NewClient(socket, grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		return err
	}
	defer etcd.Close()
	encoder := protobuf.NewSerializer(nil, nil)
	return parallelize(ctx, setupWorkers, count, func(ctx context.Context, i int) error {
		pod, id, node := template.DeepCopy(), sha256Hex(i), i%len(nodes)
		pod.Name, pod.UID, pod.ResourceVersion = pod.GenerateName+id[:10], types.UID(formatUUID(id)), ""
		pod.Spec.NodeName = nodes[node]
		address := nodePodCIDR(node).Addr().As4()
		address[3] = byte(2 + i/len(nodes))
		pod.Status.PodIP = netip.AddrFrom4(address).String()
		pod.Status.PodIPs = []corev1.PodIP{{IP: pod.Status.PodIP}}
		pod.Status.HostIP = nodeAddress(node)
		pod.Status.HostIPs = []corev1.HostIP{{IP: pod.Status.HostIP}}
		pod.Status.ContainerStatuses[0].ContainerID = "containerd://" + id
		value, err := runtime.Encode(encoder, pod)
		if err != nil {
			return err
		}
		key := []byte("/registry/pods/" + namespace + "/" + pod.Name)
		return etcd.Invoke(ctx, "/etcdserverpb.KV/Put", [][]byte{key, value}, nil, grpc.ForceCodec(bytesCodec{}))
	})
}

// bytesCodec encodes a [][]byte as the protobuf fields 1, 2 and so on, and ignores responses. It replaces etcd's client.
type bytesCodec struct{}

func (bytesCodec) Name() string                { return "proto" }
func (bytesCodec) Unmarshal([]byte, any) error { return nil }

func (bytesCodec) Marshal(fields any) (message []byte, _ error) {
	for i, field := range fields.([][]byte) {
		message = append(message, byte(i+1)<<3|2) // the field number, and the wire type of bytes
		message = append(binary.AppendUvarint(message, uint64(len(field))), field...)
	}
	return message, nil
}
