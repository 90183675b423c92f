// Package deploy (unstable) embeds the SweepReport manifests. Its subdirectories hold the Helm chart, static manifests, alerts,
// dashboard and image tooling.
package deploy

import _ "embed"

// SweepReportCRD is the CustomResourceDefinition of SweepReport, as YAML.
//
//go:embed crds/unstale.dev_sweepreports.yaml
var SweepReportCRD string

// SweepReport is the report that agents write by default, as YAML. It can only be created once the CRD is established.
//
//go:embed sweepreport.yaml
var SweepReport string
