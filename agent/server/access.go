package server

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"strings"
	"sync"
	"time"

	"go.uber.org/zap"
	authenticationv1 "k8s.io/api/authentication/v1"
	authorizationv1 "k8s.io/api/authorization/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"

	"github.com/unstale/unstale/status/kubeapi"
)

const (
	// grantTime is how long somebody reads who may no longer, refusalTime how long somebody does not who may by now.
	// Prometheus comes once or twice a minute to each agent: if each time cost two requests, 5,000 agents would send
	// hundreds a second.
	grantTime, refusalTime = 5 * time.Minute, 10 * time.Second
	// maxGrants is how many such words are remembered.
	maxGrants = 1000
	// maxReviews is how many requests ask the API server at once; others wait.
	maxReviews = 4
	// reviewWait is how long a request waits for the API server's word at most.
	reviewWait = 5 * time.Second
)

var (
	tokenReviews  = authenticationv1.SchemeGroupVersion.WithResource("tokenreviews")
	accessReviews = authorizationv1.SchemeGroupVersion.WithResource("subjectaccessreviews")
)

// Access reports whether who asks may read, by the API server's word on the bearer token. It has requests of its own:
// whoever floods it with false tokens must not keep the agent from its work.
type Access struct {
	api     *kubeapi.Client
	log     *zap.Logger
	reviews chan struct{} // taken by who asks the API server

	mu     sync.Mutex
	grants map[[sha256.Size]byte]grant // by token and path; guarded by mu
	said   string                      // why the API server could not be asked last; guarded by mu
}

// A grant is the API server's word.
type grant struct {
	code  int    // http.StatusOK: it may be read
	why   string // else
	until time.Time
}

func NewAccess(api *kubeapi.Client, log *zap.Logger) *Access {
	return &Access{api: api, log: log, reviews: make(chan struct{}, maxReviews), grants: map[[sha256.Size]byte]grant{}}
}

// only lets those through who may read the path, and all who ask for health.
func (a *Access) only(handler http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !isHealth(r.URL.Path) {
			if g := a.ask(r); g.code != http.StatusOK {
				if g.code == http.StatusUnauthorized {
					w.Header().Set("WWW-Authenticate", "Bearer")
				}
				http.Error(w, g.why, g.code)
				return
			}
		}
		handler.ServeHTTP(w, r)
	})
}

// ask gives the API server's word on a request, perhaps one of a moment ago.
func (a *Access) ask(r *http.Request) grant {
	scheme, token, _ := strings.Cut(r.Header.Get("Authorization"), " ")
	if token = strings.TrimSpace(token); !strings.EqualFold(scheme, "Bearer") || token == "" {
		return grant{code: http.StatusUnauthorized,
			why: "a bearer token of this cluster is needed, such as kubectl create token prints: Authorization: " +
				"Bearer TOKEN"}
	}
	id := sha256.Sum256([]byte(token + "\x00" + r.URL.Path))
	if g, known := a.known(id); known {
		return g
	}
	ctx, cancel := context.WithTimeout(r.Context(), reviewWait)
	defer cancel()
	select {
	case a.reviews <- struct{}{}:
		defer func() { <-a.reviews }()
	case <-ctx.Done():
		return grant{code: http.StatusServiceUnavailable, why: "too many ask at once; try again"}
	}
	if g, known := a.known(id); known { // another request has asked meanwhile
		return g
	}
	g, err := a.review(ctx, token, r.URL.Path)
	if err != nil {
		if r.Context().Err() == nil {
			a.say(err)
		}
		return grant{code: http.StatusServiceUnavailable,
			why: "the API server could not be asked whether this token may read; the agent's log says why"}
	}
	g.until = time.Now().Add(refusalTime)
	if g.code == http.StatusOK {
		g.until = time.Now().Add(grantTime)
	}
	a.remember(id, g)
	return g
}

// say logs why the API server could not be asked, once for each reason.
func (a *Access) say(err error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if text := err.Error(); text != a.said {
		a.said = text
		a.log.Warn("who reads over HTTP cannot be checked, so nobody may", zap.Error(err))
	}
}

func (a *Access) known(id [sha256.Size]byte) (grant, bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	g, known := a.grants[id]
	return g, known && time.Now().Before(g.until)
}

func (a *Access) remember(id [sha256.Size]byte, g grant) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if len(a.grants) >= maxGrants {
		// Refusals go first: anybody can cause as many as he likes, and must not make those wait who may read.
		now := time.Now()
		maps.DeleteFunc(a.grants, func(_ [sha256.Size]byte, old grant) bool {
			return old.code != http.StatusOK || !now.Before(old.until)
		})
	}
	if len(a.grants) >= maxGrants {
		clear(a.grants) // all are asked for again
	}
	a.grants[id] = g
}

// review asks whose token it is, and whether they may read the path.
func (a *Access) review(ctx context.Context, token, path string) (grant, error) {
	who := authenticationv1.TokenReview{
		TypeMeta: metav1.TypeMeta{APIVersion: "authentication.k8s.io/v1", Kind: "TokenReview"},
		Spec:     authenticationv1.TokenReviewSpec{Token: token},
	}
	if err := a.create(ctx, tokenReviews, &who); err != nil {
		return grant{}, fmt.Errorf("check a bearer token: %w", kubeapi.Explain(err))
	}
	if !who.Status.Authenticated {
		return grant{code: http.StatusUnauthorized, why: "the API server does not know this token, or it has expired"},
			nil
	}
	user := who.Status.User
	may := authorizationv1.SubjectAccessReview{
		TypeMeta: metav1.TypeMeta{APIVersion: "authorization.k8s.io/v1", Kind: "SubjectAccessReview"},
		Spec: authorizationv1.SubjectAccessReviewSpec{
			User: user.Username, UID: user.UID, Groups: user.Groups, Extra: make(map[string]authorizationv1.ExtraValue,
				len(user.Extra)),
			NonResourceAttributes: &authorizationv1.NonResourceAttributes{Path: path, Verb: "get"},
		},
	}
	for key, value := range user.Extra {
		may.Spec.Extra[key] = authorizationv1.ExtraValue(value)
	}
	if err := a.create(ctx, accessReviews, &may); err != nil {
		return grant{}, fmt.Errorf("check whether somebody may read here: %w", kubeapi.Explain(err))
	}
	if !may.Status.Allowed || may.Status.Denied {
		return grant{code: http.StatusForbidden,
			why: fmt.Sprintf("%s may not read this; a ClusterRole with nonResourceURLs: [%q], verbs: [get] allows it",
				user.Username, path)}, nil
	}
	return grant{code: http.StatusOK}, nil
}

// create sends a review, and reads the answer into it.
func (a *Access) create(ctx context.Context, resource schema.GroupVersionResource, review any) error {
	body, err := json.Marshal(review)
	if err != nil {
		return err
	}
	return a.api.Read(ctx, kubeapi.Request{Verb: "create", Resource: resource, ContentType: "application/json",
		Body: body, Brief: true}, review)
}
