package main

import "slices"

// Packages that hold the tests.
const (
	sweep      = "./status/sweep"
	liveness   = "./status/liveness"
	document   = "./status/document"
	steps      = "./diagnosis/advice"
	scan       = "./diagnosis/scan"
	selection  = "./diagnosis/selection"
	undo       = "./status/undo"
	cli        = "./cmd/unstale/app"
	election   = "./agent/election"
	report     = "./agent/report"
	recovery   = "./agent/noderecovery"
	dataplane  = "./dataplane"
	cri        = "./dataplane/cri"
	hostlocal  = "./dataplane/hostlocal"
	backends   = "./dataplane/backend"
	podip      = "./dataplane/podip"
	scrub      = "./dataplane/scrub"
	presets    = "./test/integration/presets"
	transport  = "./gossip/transport"
	simulation = "./test/integration/simulation"
)

var mutants = slices.Concat(
	removalMutants, holdMutants, storageMutants, backupMutants, undoMutants, agentMutants, recoveryMutants, dataplaneMutants, cliMutants,
	silenceMutants, putBackMutants, discoveryMutants, inputMutants,
)
