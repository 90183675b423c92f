// Package deploy embeds the SweepReport manifests. Its subdirectories hold the Helm chart, with the alerts and
// the dashboard, and the static manifests and image tooling.
package deploy

import _ "embed"

// SweepReportCRD is the CustomResourceDefinition of SweepReport, as YAML.
//
//go:embed chart/unstale/crds/sweepreports.yaml
var SweepReportCRD string

// SweepReport is the report that agents write by default, as YAML. It can only be created once the CRD is established.
//
//go:embed sweepreport.yaml
var SweepReport string
