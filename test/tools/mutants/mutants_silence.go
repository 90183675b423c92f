package main

const (
	silenceFile    = "dataplane/backend/silence.go"
	withdrawalFile = "dataplane/backend/withdrawal.go"
	connectionFile = "dataplane/conntrack/connection.go"
)

// silenceMutants cover the reset of connections that a Service's backend has stopped answering.
var silenceMutants = []mutant{
	{"unresponsive: the port is withdrawn", backends, "TestDecideBackend", withdrawalFile, "case !hasPort:", "case !hasPort && false:"},
	{"unresponsive: some Service has withdrawn it", backends, "TestDecideBackend", withdrawalFile, `case withdrawnFrom == "":`, "case false:"},
	{"unresponsive: the backend serves nowhere", backends, "TestDecideBackend", withdrawalFile, "case l.serving:", "case false:"},
	{"unresponsive: each Service has another backend", backends, "TestDecideBackend",
		withdrawalFile, `case stranded != "":`, `case stranded != "" && withdrawnFrom == "":`},
	{"unresponsive: the other backend serves", backends, "TestOutageOfAllBackendsHeals", withdrawalFile, "{ return !e.NotServing }", "{ return true }"},
	{"unresponsive: the other backend has the same family", backends, "TestHangingConnection",
		withdrawalFile, "isServed[serviceFamily{slice.Service, e.IP.Is4()}],", "isServed[serviceFamily{slice.Service, true}] || isServed[serviceFamily{slice.Service, false}],"},
	{"unresponsive: former slices are bounded", backends, "TestFormerSlicesAreBounded", withdrawalFile, "for x.formerSize > maxFormerBytes {", "for false {"},
	{"a backend is kept until a reload has listed the slices", backends, "TestInterruptedWatch", "dataplane/backend/index.go", "x.err = errNotListed", ""},
	{"unresponsive: only TCP", backends, "TestHangingConnection", "dataplane/backend/collector.go", "protocol == protocolTCP && ", ""},
	{"unresponsive: a failure restarts the silence", backends, "TestFailureRestartsSilence",
		silenceFile, "took: o.took}", "took: o.took, silences: o.silences}"},

	{"unresponsive: the client has unacknowledged data", backends, "TestDecideSilence", silenceFile, "case !c.Unacknowledged && !c.Bypassed:", "case false:"},
	{"unresponsive: the client has sent again", backends, "TestDecideSilence", silenceFile, "case s.resentBy.IsZero():", "case false:"},
	{"unresponsive: only a SYN counts as sent again", backends, "TestOnlyASYNCountsAsSentAgain", silenceFile, "if e.Connection.Opening {", "if true {"},
	{"unresponsive: a bare header is no data", backends, "TestDecideSilence", silenceFile, "size != segments*header && ", ""},
	{"unresponsive: timestamps are no data", backends, "TestDecideSilence", silenceFile, " && size != segments*headerWithTimestamps", ""},
	{"unresponsive: the backend has sent nothing", backends, "TestDecideSilence", silenceFile, " packets.Server != s.packets.Server,", ""},
	{"unresponsive: the counters were not zeroed", backends, "TestDecideSilence", silenceFile, ", packets.Client < s.packets.Client", ""},
	{"unresponsive: the backend had time to answer", backends, "TestDecideSilence", silenceFile, "readAt.Sub(s.resentBy) < answerTimeout, ", ""},
	{"unresponsive: the grace period has ended", backends, "TestDecideSilence", silenceFile, ", readAt.Sub(s.since) < gracePeriod", ""},
	{"unresponsive: conntrack sees all packets", backends, "TestDecideSilence", silenceFile, "case c.Bypassed:", "case false:"},
	{"unresponsive: a kept backend keeps its connections", backends, "TestDecideSilence", silenceFile, "case backend.Verdict != verdict.Remove:", "case false:"},
	{"unresponsive: silence counts only with another backend", backends, "TestOutageOfAllBackendsHeals",
		silenceFile, "decision.Verdict != verdict.Keep && ", ""},

	{"unresponsive: the client's flag", "./dataplane/conntrack", "TestConnection", connectionFile, "ctaTCPFlagsOriginal = 4", "ctaTCPFlagsOriginal = 5"},
	{"unresponsive: a former offload shows", "./dataplane/conntrack", "TestConnection", connectionFile, " || flags[0]&tcpFlagBeLiberal != 0", " || false"},
	{"unresponsive: an offloaded connection is established", "./dataplane/conntrack", "TestConnection", connectionFile, " || f.hasStatus(statusOffload) || ", " || "},
	{"unresponsive: serving decides, not ready", "./agent/kernel", "TestConvertSlice",
		"agent/kernel/endpoints.go", "ptr.Deref(endpoint.Conditions.Serving, ", "ptr.Deref(endpoint.Conditions.Ready, "},
}
