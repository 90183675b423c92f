package main

const putBackFile = "dataplane/scrub/putback.go"

// putBackMutants cover the entries of starting pods.
var putBackMutants = []mutant{
	// Which pods are starting.
	{"put back: a namesake's sandbox is not the pod's", scrub, "TestFindStartingPods",
		putBackFile, "p.mirror && ", ""},
	{"put back: a static pod's sandbox has another UID", scrub, "TestFindStartingPods",
		putBackFile, "mirror: pods[i].Mirror", "mirror: false"},
	{"put back: a stopped sandbox ends no start", scrub, "TestFindStartingPods",
		putBackFile, "s.Ready && ", ""},
	{"put back: a sandbox without an IP ends no start", scrub, "TestFindStartingPods",
		putBackFile, "len(s.IPs) > 0 && ", ""},
	{"put back: a pod that the watch lacks has not ended", scrub, "TestPutBackForStartingPod",
		putBackFile, "current == nil && pod.cached", "current == nil"},
	{"put back: a static pod outlives its mirror", scrub, "TestPutBackForStaticPod",
		putBackFile, " && !pod.mirror", ""},

	// The decision.
	{"put back: only for a pod that was starting", scrub, "TestDecidePutBack",
		putBackFile, "{ return p.owns(sandbox) }", "{ return true }"},
	{"put back: not for a late sandbox", scrub, "TestDecidePutBack",
		putBackFile, "&& inTime &&", "&& (inTime || true) &&"},
	{"put back: a sandbox can be dated after its entries", scrub, "TestDecidePutBack",
		putBackFile, "r.at.Add(sandboxMargin)", "r.at"},
	{"put back: not if the host shows the IP", scrub, "TestPutBackEnds",
		putBackFile, ` && host.SandboxIPs[r.ip] == ""`, ""},
	{"put back: a stopped sandbox settles nothing", scrub, "TestDecidePutBack",
		putBackFile, "taken || sandbox.Ready", "true"},
	{"put back: a stuck pod is given up", scrub, "TestPutBackEnds",
		putBackFile, "case now.Sub(r.at) >= sandboxTimeout:", "case false:"},
	{"put back: the runtime dates a sandbox", cri, "TestSandboxCreationTime",
		"dataplane/cri/cri.go", "item.CreatedAt > 0", "false"},

	// Which entries come back, and when.
	{"put back: no connection", scrub, "TestPutBackForStartingPod",
		putBackFile, "f.Connection != nil || ", ""},
	{"put back: no entry of a peer", scrub, "TestPutBackForStartingPod",
		putBackFile, " || f.Peer", ""},
	{"put back: no member with a tombstone", scrub, "TestPutBackLeavesTombstonesAlone",
		putBackFile, " || t.needsRestorer()", ""},
	{"put back: the newest value", scrub, "TestPutBackValue",
		putBackFile, "removed[entryID{f.Table, string(f.Key)}] = true", ""},
	{"put back: memory is bounded", scrub, "TestPutBackLimit",
		putBackFile, "total >= maxPutBackEntries", "false"},
	{"put back: an outage decides nothing", scrub, "TestPutBackAfterOutage",
		putBackFile, "if err != nil { // the sweeps report it", "if false {"},
	{"put back: a failure is reported once", scrub, "TestPutBackFails",
		putBackFile, "err == nil || !r.failed", "true"},
	{"put back: a failure is retried", scrub, "TestPutBackFails",
		putBackFile, "return err == nil", "return true"},
	{"put back: the release stays until that is decided", scrub, "TestPutBackForPodThatNeverReportsIP",
		"dataplane/scrub/schedule.go", "case result.mayPutBack:", "case false:"},
	{"put back: a stop waits for starting pods", scrub, "TestPutBackAtStop",
		"dataplane/scrub/scrubber.go", "defer s.finishPutBack(ctx)", ""},

	// The annotations of a starting pod.
	{"annotations do not expire by the API server's clock", scrub, "TestPendingPodAnnotationExpires",
		"dataplane/podip/pod.go", "p.FirstSeen, now", "p.Created"},
	{"annotations expire despite updates", scrub, "TestPendingPodAnnotationExpires",
		"dataplane/podip/tracker.go", "cmp.Or(tracked.FirstSeen, now)", "now"},
}
