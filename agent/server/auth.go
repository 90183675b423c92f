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

	"github.com/unstale/unstale/internal/deadline"
	"github.com/unstale/unstale/status/kube"
)

const (
	// allowTTL is how long a successful authorization is cached. Without the cache, scraping 5,000 agents would cause
	// hundreds of API requests per second.
	allowTTL = 5 * time.Minute
	// denyTTL is how long a denial is cached. It is short, so that new permissions take effect quickly.
	denyTTL = 10 * time.Second
	// authCacheSize limits the cached authorization results.
	authCacheSize = 1000
	// maxReviews limits concurrent reviews. Further requests wait.
	maxReviews = 4
	// reviewTimeout limits a review, including the time spent waiting for maxReviews.
	reviewTimeout = 5 * time.Second
)

var (
	tokenReviews  = authenticationv1.SchemeGroupVersion.WithResource("tokenreviews")
	accessReviews = authorizationv1.SchemeGroupVersion.WithResource("subjectaccessreviews")
)

// Authorizer authorizes bearer tokens with TokenReviews and SubjectAccessReviews. It is safe for concurrent use.
type Authorizer struct {
	client  *kube.Client
	log     *zap.Logger
	reviews chan struct{} // semaphore with the capacity maxReviews

	mu      sync.Mutex
	cache   map[authCacheKey]authResult // guarded by mu
	lastErr string                      // last error logged; guarded by mu
}

// authCacheKey is the SHA-256 of a token and a path. Tokens are not kept in memory.
type authCacheKey [sha256.Size]byte

// authResult is the outcome of a review.
type authResult struct {
	code    int    // http.StatusOK if the request is allowed
	message string // reason for a denial
	expires time.Time
}

// NewAuthorizer returns an Authorizer. The client needs its own rate limiter, so that invalid tokens cannot starve the agent.
func NewAuthorizer(client *kube.Client, log *zap.Logger) *Authorizer {
	return &Authorizer{
		client:  client,
		log:     log,
		reviews: make(chan struct{}, maxReviews),
		cache:   map[authCacheKey]authResult{},
	}
}

// withAuth wraps a handler so that only authorized requests reach it. Health checks are exempt, because the kubelet
// sends no token.
func (a *Authorizer) withAuth(handler http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if isProbePath(r.URL.Path) {
			handler.ServeHTTP(w, r)
			return
		}

		result := a.authorize(r)
		if result.code == http.StatusOK {
			handler.ServeHTTP(w, r)
			return
		}
		if result.code == http.StatusUnauthorized {
			w.Header().Set("WWW-Authenticate", "Bearer")
		}
		http.Error(w, result.message, result.code)
	})
}

// authorize decides whether the request's bearer token may get the request's path. It asks the API server only if no
// result is cached. The result has one of these codes:
//   - 200: the request is allowed.
//   - 401: the token is missing or invalid.
//   - 403: the token's user lacks the permission.
//   - 503: the review could not be completed.
func (a *Authorizer) authorize(r *http.Request) authResult {
	token, ok := parseBearerToken(r)
	if !ok {
		return authResult{
			code:    http.StatusUnauthorized,
			message: "a bearer token is required; get one with kubectl create token, and send Authorization: Bearer TOKEN",
		}
	}

	key := authCacheKey(sha256.Sum256([]byte(token + "\x00" + r.URL.Path)))
	if result, ok := a.getCached(key); ok {
		return result
	}
	return a.reviewAndCache(r, token, key)
}

// parseBearerToken returns the token in the Authorization header, and whether the header holds a bearer token.
func parseBearerToken(r *http.Request) (string, bool) {
	scheme, token, _ := strings.Cut(r.Header.Get("Authorization"), " ")
	token = strings.TrimSpace(token)
	return token, strings.EqualFold(scheme, "Bearer") && token != ""
}

// reviewAndCache asks the API server whether the token may get the request's path, and caches the result under key. At
// most maxReviews reviews run at a time, so the call may have to wait. A timeout or an API error yields a 503, which is
// not cached.
func (a *Authorizer) reviewAndCache(r *http.Request, token string, key authCacheKey) authResult {
	ctx, cancel := context.WithTimeout(r.Context(), deadline.Of(reviewTimeout))
	defer cancel()
	select {
	case a.reviews <- struct{}{}:
		defer func() { <-a.reviews }()
	case <-ctx.Done():
		return authResult{code: http.StatusServiceUnavailable, message: "too many concurrent reviews; try again"}
	}

	// Another request may have completed the same review while this one was waiting.
	if result, ok := a.getCached(key); ok {
		return result
	}

	result, err := a.review(ctx, token, r.URL.Path)
	if err != nil {
		// A client that disconnects cancels its own review, which is not worth a warning.
		if r.Context().Err() == nil {
			a.logError(err)
		}
		return authResult{code: http.StatusServiceUnavailable, message: "the token could not be reviewed; see the agent's log"}
	}

	ttl := denyTTL
	if result.code == http.StatusOK {
		ttl = allowTTL
	}
	result.expires = time.Now().Add(ttl)
	a.addToCache(key, result)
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

// getCached returns a cached result, unless it has expired.
func (a *Authorizer) getCached(key authCacheKey) (authResult, bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	result, ok := a.cache[key]
	return result, ok && time.Now().Before(result.expires)
}

// addToCache stores a result. If the cache is full, it first evicts denials and expired results. If that frees no
// space, it clears the cache.
func (a *Authorizer) addToCache(key authCacheKey, result authResult) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if len(a.cache) >= authCacheSize {
		// Evict denials first, because unauthenticated clients can create any number of them.
		now := time.Now()
		maps.DeleteFunc(a.cache, func(_ authCacheKey, old authResult) bool {
			return old.code != http.StatusOK || !now.Before(old.expires)
		})
	}
	if len(a.cache) >= authCacheSize {
		clear(a.cache)
	}
	a.cache[key] = result
}

// review asks the API server whether the token may get the path. A TokenReview identifies the user, and a
// SubjectAccessReview checks the user's permission. A denial is a result with the code 401 or 403. An error means that
// an API request failed.
func (a *Authorizer) review(ctx context.Context, token, path string) (authResult, error) {
	tokenReview := authenticationv1.TokenReview{
		TypeMeta: metav1.TypeMeta{APIVersion: "authentication.k8s.io/v1", Kind: "TokenReview"},
		Spec:     authenticationv1.TokenReviewSpec{Token: token},
	}
	if err := a.createReview(ctx, tokenReviews, &tokenReview); err != nil {
		return authResult{}, fmt.Errorf("create TokenReview: %w", kube.Explain(err))
	}
	if !tokenReview.Status.Authenticated {
		return authResult{code: http.StatusUnauthorized, message: "the token is invalid or has expired"}, nil
	}

	user := tokenReview.Status.User
	accessReview := newAccessReview(user, path)
	if err := a.createReview(ctx, accessReviews, &accessReview); err != nil {
		return authResult{}, fmt.Errorf("create SubjectAccessReview: %w", kube.Explain(err))
	}
	if !accessReview.Status.Allowed || accessReview.Status.Denied {
		message := fmt.Sprintf("user %s cannot get this path; grant a ClusterRole with nonResourceURLs: [%q], verbs: [get]",
			user.Username, path)
		return authResult{code: http.StatusForbidden, message: message}, nil
	}
	return authResult{code: http.StatusOK}, nil
}

// newAccessReview returns a SubjectAccessReview that asks whether user may get the non-resource URL path.
func newAccessReview(user authenticationv1.UserInfo, path string) authorizationv1.SubjectAccessReview {
	extra := make(map[string]authorizationv1.ExtraValue, len(user.Extra))
	for key, value := range user.Extra {
		extra[key] = authorizationv1.ExtraValue(value)
	}
	return authorizationv1.SubjectAccessReview{
		TypeMeta: metav1.TypeMeta{APIVersion: "authorization.k8s.io/v1", Kind: "SubjectAccessReview"},
		Spec: authorizationv1.SubjectAccessReviewSpec{
			User:                  user.Username,
			UID:                   user.UID,
			Groups:                user.Groups,
			Extra:                 extra,
			NonResourceAttributes: &authorizationv1.NonResourceAttributes{Path: path, Verb: "get"},
		},
	}
}

// createReview sends a review to the API server, and decodes the response into the same object. That fills in the
// review's status. The object must be a pointer to a TokenReview or a SubjectAccessReview.
func (a *Authorizer) createReview(ctx context.Context, resource schema.GroupVersionResource, review any) error {
	request, err := json.Marshal(review)
	if err != nil {
		return err
	}

	ctx, cancel := context.WithTimeout(ctx, deadline.Of(kube.CheckTimeout))
	defer cancel()
	response, err := a.client.CreateRaw(ctx, kube.Ref{Resource: resource}, request)
	if err != nil {
		return err
	}
	return json.Unmarshal(response, review)
}

// AccessRules returns the RBAC rules that an agent needs to authorize bearer tokens.
func AccessRules() []kube.Rule {
	return []kube.Rule{
		kube.Allow("", tokenReviews.Group, tokenReviews.Resource, "create"),
		kube.Allow("", accessReviews.Group, accessReviews.Resource, "create"),
	}
}
