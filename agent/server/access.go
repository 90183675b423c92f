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

	"github.com/unstale/unstale/status/kube"
)

const (
	// allowTTL and denyTTL are how long authorization results are cached. Without the cache, scraping 5,000 agents
	// would cause hundreds of API requests per second.
	allowTTL, denyTTL = 5 * time.Minute, 10 * time.Second
	// authCacheSize limits the cached authorization results.
	authCacheSize = 1000
	// maxReviews limits concurrent reviews. Further requests wait.
	maxReviews = 4
	// reviewTimeout limits a review, including the wait for its turn.
	reviewTimeout = 5 * time.Second
)

var (
	tokenReviews  = authenticationv1.SchemeGroupVersion.WithResource("tokenreviews")
	accessReviews = authorizationv1.SchemeGroupVersion.WithResource("subjectaccessreviews")
)

// Authorizer authorizes bearer tokens with TokenReviews and SubjectAccessReviews. It is safe for concurrent use.
type Authorizer struct {
	api     *kube.Client
	log     *zap.Logger
	reviews chan struct{} // semaphore

	mu      sync.Mutex
	cache   map[[sha256.Size]byte]authResult // by token and path; guarded by mu
	lastErr string                           // guarded by mu
}

// authResult is the outcome of a review.
type authResult struct {
	code    int    // http.StatusOK if the request is allowed
	message string // reason for a denial
	expires time.Time
}

// NewAuthorizer returns an Authorizer. The client needs its own rate limiter, so that invalid tokens cannot starve the agent.
func NewAuthorizer(api *kube.Client, log *zap.Logger) *Authorizer {
	return &Authorizer{api: api, log: log, reviews: make(chan struct{}, maxReviews), cache: map[[sha256.Size]byte]authResult{}}
}

// withAuth requires authorization for all paths except health checks.
func (a *Authorizer) withAuth(handler http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !isHealth(r.URL.Path) {
			if result := a.authorize(r); result.code != http.StatusOK {
				if result.code == http.StatusUnauthorized {
					w.Header().Set("WWW-Authenticate", "Bearer")
				}
				http.Error(w, result.message, result.code)
				return
			}
		}
		handler.ServeHTTP(w, r)
	})
}

// authorize returns the cached result for a request, or performs a review.
func (a *Authorizer) authorize(r *http.Request) authResult {
	scheme, token, _ := strings.Cut(r.Header.Get("Authorization"), " ")
	if token = strings.TrimSpace(token); !strings.EqualFold(scheme, "Bearer") || token == "" {
		return authResult{code: http.StatusUnauthorized,
			message: "a bearer token is required; get one with kubectl create token, and send Authorization: Bearer TOKEN"}
	}
	id := sha256.Sum256([]byte(token + "\x00" + r.URL.Path))
	if result, ok := a.getCached(id); ok {
		return result
	}
	ctx, cancel := context.WithTimeout(r.Context(), reviewTimeout)
	defer cancel()
	select {
	case a.reviews <- struct{}{}:
		defer func() { <-a.reviews }()
	case <-ctx.Done():
		return authResult{code: http.StatusServiceUnavailable, message: "too many concurrent reviews; try again"}
	}
	if result, ok := a.getCached(id); ok { // a concurrent request completed the review
		return result
	}
	result, err := a.review(ctx, token, r.URL.Path)
	if err != nil {
		if r.Context().Err() == nil {
			a.logError(err)
		}
		return authResult{code: http.StatusServiceUnavailable,
			message: "the token could not be reviewed; see the agent's log"}
	}
	result.expires = time.Now().Add(denyTTL)
	if result.code == http.StatusOK {
		result.expires = time.Now().Add(allowTTL)
	}
	a.addToCache(id, result)
	return result
}

// logError logs a failed review, unless the previous error was the same.
func (a *Authorizer) logError(err error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if text := err.Error(); text != a.lastErr {
		a.lastErr = text
		a.log.Warn("access review failed; denying HTTP requests", zap.Error(err))
	}
}

func (a *Authorizer) getCached(id [sha256.Size]byte) (authResult, bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	result, ok := a.cache[id]
	return result, ok && time.Now().Before(result.expires)
}

func (a *Authorizer) addToCache(id [sha256.Size]byte, result authResult) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if len(a.cache) >= authCacheSize {
		// Evict denials first, because unauthenticated clients can create any number of them.
		now := time.Now()
		maps.DeleteFunc(a.cache, func(_ [sha256.Size]byte, old authResult) bool {
			return old.code != http.StatusOK || !now.Before(old.expires)
		})
	}
	if len(a.cache) >= authCacheSize {
		clear(a.cache)
	}
	a.cache[id] = result
}

// review authenticates the token, and checks that its user may get the path.
func (a *Authorizer) review(ctx context.Context, token, path string) (authResult, error) {
	tokenReview := authenticationv1.TokenReview{
		TypeMeta: metav1.TypeMeta{APIVersion: "authentication.k8s.io/v1", Kind: "TokenReview"},
		Spec:     authenticationv1.TokenReviewSpec{Token: token},
	}
	if err := a.create(ctx, tokenReviews, &tokenReview); err != nil {
		return authResult{}, fmt.Errorf("create TokenReview: %w", kube.Explain(err))
	}
	if !tokenReview.Status.Authenticated {
		return authResult{code: http.StatusUnauthorized, message: "the token is invalid or has expired"},
			nil
	}
	user := tokenReview.Status.User
	accessReview := authorizationv1.SubjectAccessReview{
		TypeMeta: metav1.TypeMeta{APIVersion: "authorization.k8s.io/v1", Kind: "SubjectAccessReview"},
		Spec: authorizationv1.SubjectAccessReviewSpec{
			User: user.Username, UID: user.UID, Groups: user.Groups, Extra: make(map[string]authorizationv1.ExtraValue,
				len(user.Extra)),
			NonResourceAttributes: &authorizationv1.NonResourceAttributes{Path: path, Verb: "get"},
		},
	}
	for key, value := range user.Extra {
		accessReview.Spec.Extra[key] = authorizationv1.ExtraValue(value)
	}
	if err := a.create(ctx, accessReviews, &accessReview); err != nil {
		return authResult{}, fmt.Errorf("create SubjectAccessReview: %w", kube.Explain(err))
	}
	if !accessReview.Status.Allowed || accessReview.Status.Denied {
		return authResult{code: http.StatusForbidden,
			message: fmt.Sprintf("%s may not read this; a ClusterRole with nonResourceURLs: [%q], verbs: [get] allows it",
				user.Username, path)}, nil
	}
	return authResult{code: http.StatusOK}, nil
}

// create sends a review and decodes the response into it.
func (a *Authorizer) create(ctx context.Context, resource schema.GroupVersionResource, review any) error {
	body, err := json.Marshal(review)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, kube.CheckTimeout)
	defer cancel()
	if body, err = a.api.CreateRaw(ctx, kube.Ref{Resource: resource}, body); err != nil {
		return err
	}
	return json.Unmarshal(body, review)
}
