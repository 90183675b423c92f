package kube

import (
	"net/http"
	"testing"
	"testing/synctest"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/deploy"
	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/apiserver"
)

func TestServerClock(t *testing.T) {
	// response has a Date header that is offset ahead of the local clock, and is written between two delays.
	type response struct {
		offset, before, after time.Duration
		hasNoDate             bool
		code                  int
	}
	const ahead = 7 * time.Minute
	for name, tc := range map[string]struct {
		responses []response
		want      time.Duration
		isUnknown bool
	}{
		"no request yet":          {isUnknown: true},
		"the clocks agree":        {responses: []response{{before: 900 * time.Millisecond}, {before: 50 * time.Millisecond}}},
		"ahead":                   {responses: []response{{offset: ahead}}, want: ahead},
		"behind":                  {responses: []response{{offset: -ahead}}, want: -ahead},
		"a slow server":           {responses: []response{{before: 10 * time.Second}}},
		"a slow way back":         {responses: []response{{after: 10 * time.Second}}},
		"slow after a correction": {responses: []response{{offset: ahead}, {offset: ahead, after: 10 * time.Second}}, want: ahead},
		"slow before a quick one": {responses: []response{{offset: ahead, after: 10 * time.Second}, {offset: ahead}}, want: ahead},
		"the clock is corrected":  {responses: []response{{offset: ahead}, {}}},
		"a NotFound counts":       {responses: []response{{offset: ahead, code: http.StatusNotFound}}, want: ahead},
		"a gateway error":         {responses: []response{{offset: ahead}, {code: http.StatusBadGateway}}, want: ahead},
		"the header disappears":   {responses: []response{{offset: ahead}, {hasNoDate: true}}, isUnknown: true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var next response
				client := newTestClient(t, apiserver.HandlerConfig(func(w http.ResponseWriter, _ *http.Request) {
					time.Sleep(next.before)
					if !next.hasNoDate {
						w.Header().Set("Date", time.Now().Add(next.offset).UTC().Format(http.TimeFormat))
					}
					time.Sleep(next.after)
					w.WriteHeader(max(next.code, http.StatusOK))
				}))
				for _, next = range tc.responses {
					_, _ = client.GetRaw(t.Context(), widget)
				}

				time.Sleep(time.Hour)
				now := client.Now()
				if tolerance := min(tc.want.Abs(), time.Second); (now.Offset - tc.want).Abs() > tolerance {
					t.Errorf("got the offset %s, want %s", now.Offset, tc.want)
				}
				framework.Equal(t, client.ServerTime().IsZero(), tc.isUnknown)
				framework.Equal(t, time.Until(client.Timestamp()), now.Offset)
			})
		})
	}
}

func TestTimeByEitherClock(t *testing.T) {
	early := time.Date(2026, 7, 1, 12, 0, 0, 0, time.UTC)
	late := early.Add(time.Hour)
	for _, now := range []Time{{Local: early, Offset: time.Hour}, {Local: late, Offset: -time.Hour}} {
		framework.Equal(t, now.Earlier(), early)
		framework.Equal(t, now.Later(), late)
		framework.Equal(t, now.Nearest(time.Time{}), early)
		framework.Equal(t, now.Nearest(early.Add(29*time.Minute)), early)
		framework.Equal(t, now.Nearest(early.Add(31*time.Minute)), late)
	}
}

// TestTimestampBehindProxy has a proxy with a wrong clock in front of a real API server, whose own time shows in a write.
func TestTimestampBehindProxy(t *testing.T) {
	server := apiserver.Shared(t)
	server.Install(t, deploy.SweepReportCRD)
	name := apiserver.Unique("report")
	server.Apply(t, "", "apiVersion: unstale.dev/v1alpha1\nkind: SweepReport\nmetadata: {name: "+name+", labels: {owned: field}}\n")
	proxy := server.Proxy(t)
	proxy.SetFault(apiserver.OnEach(&apiserver.Fault{DateOffset: -time.Hour}))
	client := newTestClient(t, proxy.Config())

	_, err := client.UpdateReportStatus(t.Context(), name, func(report *v1alpha1.SweepReport) {
		framework.Equal(t, time.Until(client.Timestamp()).Round(time.Hour), -time.Hour)
		report.Status.LastHeartbeatTime = metav1.Now()
	})
	framework.Equal(t, err, nil)
	framework.Equal(t, time.Until(client.Timestamp()).Round(time.Hour), 0)
	framework.Equal(t, client.Now().Offset.Round(time.Hour), -time.Hour)
}
