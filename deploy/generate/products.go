package main

import (
	"fmt"
	"strings"

	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/status"
)

// productsPage returns the text of docs/reference/presets.md, with products.md as its key: what each preset cleans, and what
// unstale leaves alone.
func productsPage() map[string][]byte {
	var b strings.Builder
	b.WriteString(`<!-- Written by make generate from agent/config/presets; do not edit. -->
# What products leave behind

Each row is a preset. ` + "`unstale plan NAME`" + ` shows what it would remove, ` + "`unstale sweep NAME`" + ` removes it, once, and
` + "`presets: [NAME]`" + ` turns it on for [agents](../getting-started/installation.md). Of kernel tables ` + "`unstale kernel plan NAME`" + ` shows it, on a node.
Tests run each preset on resources of the product's shape. For Nodes themselves, such as Karpenter's and Cluster API's,
see [node-recovery.md](../concepts/node-recovery.md).

**Does a product run elsewhere than its preset expects?** Some look in one namespace only: kured in kube-system, Trivy
operator in trivy-system. ` + "`unstale presets NAME > mine.yaml`" + ` writes the preset down; change the namespace, and use
it with ` + "`--config mine.yaml`" + `.

| preset | what stays behind | who writes it, and who cleans it today | unstale |
|---|---|---|---|
`)
	for _, p := range config.Presets() {
		fmt.Fprintf(&b, "| %s | %s | %s | %s |\n", p.Name, p.Summary, p.Origin, whatUnstaleDoes(&p))
	}
	b.WriteString(`
## What unstale leaves alone

| what | why |
|---|---|
| VolumeAttachments, local PersistentVolumes | data: a wrong removal gives one volume two writers, or loses the way to it |
| Rook's OSD Deployments, Mayastor's DiskPools, OpenEBS's BlockDevices | likewise |
| Whereabouts' and Calico's address blocks | two objects must change together, or two pods get one address |
| OVN-Kubernetes' EgressIPs, AWS's CNINodes, Azure's NodeNetworkConfigs | their own controllers clean them, and what they stand for |
| finalizers that name a gone node, as Security Profiles Operator and Akri write them | unstale takes no finalizer off |
`)
	return map[string][]byte{"reference/presets.md": []byte(b.String())}
}

// whatUnstaleDoes is the last column of a preset's row: whether unstale removes or only reports what stays behind.
func whatUnstaleDoes(p *config.Preset) string {
	removes, reports := 0, 0
	if k := p.Kernel; k != nil {
		reports = len(reportOnlyTables(k))
		removes = len(k.IPSets) + len(k.BPFMaps) - reports
	}
	c := config.Config{Mode: status.Enforce, Entries: p.Entries, Objects: p.Objects}
	for _, target := range c.StatusTargets() {
		if target.Mode == status.Report {
			reports++
		} else {
			removes++
		}
	}
	switch {
	case removes == 0:
		return "reports it"
	case reports == 0:
		return "removes it"
	}
	return "removes some of it, and reports the rest"
}
