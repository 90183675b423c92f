package server

import (
	"bytes"
	"embed"
	"fmt"
	"html/template"
	"net/http"
	"strings"
	"sync"
	"time"

	"k8s.io/apimachinery/pkg/util/duration"

	"github.com/unstale/unstale/agent/noderecovery"
	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/api/verdict"
)

// contentSecurityPolicy allows only resources from the agent itself, and forbids inline scripts and styles.
const contentSecurityPolicy = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; form-action 'self'; base-uri 'none'; frame-ancestors 'none'"

// reasonsURL is the published reference of reasons and states. Each has its lowercase name as an anchor.
const reasonsURL = "https://github.com/unstale/unstale/blob/main/docs/reference/reasons.md"

//go:embed assets
var assets embed.FS

// assetTypes maps the static files to their content types. The types are explicit because on Windows, package mime reads
// them from the registry.
var assetTypes = map[string]string{
	"page.css": "text/css",
	"page.js":  "text/javascript",
	"icon.svg": "image/svg+xml",
}

// pageTemplate parses the template on first use, because most agents and all CLI commands never render the page.
var pageTemplate = sync.OnceValue(func() *template.Template {
	funcs := template.FuncMap{
		"reasonsURL":     func() string { return reasonsURL },
		"anchor":         func(reason any) string { return strings.ToLower(fmt.Sprint(reason)) },
		"formatDuration": formatDuration,
		"splitAfter":     strings.SplitAfter,
		"healthClass":    healthClass,
		"verdictClass":   verdictClass,
	}
	return template.Must(template.New("page.html").Funcs(funcs).ParseFS(assets, "assets/page.html"))
})

func registerPage(mux *http.ServeMux, v *View) {
	mux.HandleFunc("/{$}", v.servePage)
	for name, contentType := range assetTypes {
		mux.HandleFunc("/"+name, func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("Content-Type", contentType+"; charset=utf-8")
			http.ServeFileFS(w, r, assets, "assets/"+name)
		})
	}
}

func (v *View) servePage(w http.ResponseWriter, r *http.Request) {
	params, err := parseParameters(r.URL.RawQuery, "q")
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	data := newPage(v, params.Get("q"), time.Now())

	// Render into a buffer, so that a template error does not produce half a page.
	var body bytes.Buffer
	if err := pageTemplate().Execute(&body, data); err != nil {
		http.Error(w, "failed to render the page: "+err.Error(), http.StatusInternalServerError)
		return
	}

	w.Header().Set("Content-Type", "text/html; charset=utf-8")
	w.Header().Set("Content-Security-Policy", contentSecurityPolicy)
	w.Header().Set("Referrer-Policy", "no-referrer")
	_, _ = body.WriteTo(w) // fails only if the client disconnects
}

// healthClass and verdictClass return classes of page.css.
func healthClass(health v1alpha1.Health) string {
	switch health {
	case v1alpha1.Healthy:
		return "ok"
	case v1alpha1.Degraded:
		return "error"
	default:
		return "warning"
	}
}

func verdictClass(v verdict.Verdict) string {
	switch v {
	case verdict.Keep:
		return "neutral"
	case verdict.Wait:
		return "warning"
	case noderecovery.Refuse:
		return "error"
	default:
		return "action"
	}
}

// timestamp is a time on the page. All times are shown in UTC, as in the logs.
type timestamp struct {
	time time.Time
	now  time.Time // when the page is rendered
}

func (t timestamp) IsZero() bool { return t.time.IsZero() }

func (t timestamp) RFC3339() string { return t.time.UTC().Format(time.RFC3339) }

// String returns the time of day, preceded by the date unless that is today.
func (t timestamp) String() string {
	utc := t.time.UTC()
	if utc.Format(time.DateOnly) == t.now.UTC().Format(time.DateOnly) {
		return utc.Format(time.TimeOnly)
	}
	return utc.Format("Jan 2 15:04:05")
}

// formatDuration formats d like the AGE column of kubectl. Negative durations, caused by clock steps, become "0s".
func formatDuration(d time.Duration) string {
	return duration.HumanDuration(max(0, d.Round(time.Second)))
}
