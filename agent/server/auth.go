package server

import (
	"context"
	"crypto/sha256"
	"fmt"
	"net/http"
	"strings"
	"sync"
	"time"

	"go.uber.org/zap"
	authenticationv1 "k8s.io/api/authentication/v1"
	authorizationv1 "k8s.io/api/authorization/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/cache"

	"github.com/unstale/unstale/internal/deadline"
	"github.com/unstale/unstale/status/kube"
)

const (
	// allowTTL is how long a successful authorization is cached. Without the cache, scraping 5,000 agents would cause
	// hundreds of API requests per second.
	allowTTL = 5 * time.Minute
	// denyTTL is how long a denial is cached. It is short, so that new permissions take effect quickly.
	denyTTL       = 10 * time.Second
	authCacheSize = 1000
	// maxReviews limits concurrent reviews. Further requests wait.
	maxReviews = 4
)

var (
	tokenReviews  = authenticationv1.SchemeGroupVersion.WithResource("tokenreviews")
	accessReviews = authorizationv1.SchemeGroupVersion.WithResource("subjectaccessreviews")
)

// Authorizer authorizes bearer tokens with TokenReviews and SubjectAccessReviews. It is safe for concurrent use.
// The delegating authorizer of k8s.io/apiserver would link the full clientset into every agent.
type Authorizer struct {
	client  *kube.Client
	log     *zap.Logger
	reviews chan struct{} // semaphore with the capacity maxReviews

	// Denials are cached apart, because unauthenticated clients can create any number of them.
	allowed, denied *cache.LRUExpireCache

	mu      sync.Mutex
	lastErr string // last error logged
}

// authCacheKey is the SHA-256 of a token and a path. Tokens are not kept in memory.
type authCacheKey [sha256.Size]byte

type authResult struct {
	code    int    // http.StatusOK if the request is allowed
	message string // reason for a denial
}

// NewAuthorizer returns an Authorizer. The client needs its own rate limiter, so that invalid tokens cannot starve the agent.
func NewAuthorizer(client *kube.Client, log *zap.Logger) *Authorizer {
	return &Authorizer{
		client:  client,
		log:     log,
		reviews: make(chan struct{}, maxReviews),
		allowed: cache.NewLRUExpireCache(authCacheSize),
		denied:  cache.NewLRUExpireCache(authCacheSize),
	}
}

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

// authorize decides whether the request's bearer token may get the request's path. A review that cannot be completed
// yields a 503, which is not cached.
func (a *Authorizer) authorize(r *http.Request) authResult {
	scheme, token, _ := strings.Cut(r.Header.Get("Authorization"), " ")
	token = strings.TrimSpace(token)
	if !strings.EqualFold(scheme, "Bearer") || token == "" {
		return authResult{
			code:    http.StatusUnauthorized,
			message: "a bearer token is required; get one with kubectl create token, and send Authorization: Bearer TOKEN",
		}
	}

	key := authCacheKey(sha256.Sum256([]byte(token + "\x00" + r.URL.Path)))
	if result, ok := a.getCached(key); ok {
		return result
	}

	ctx, cancel := context.WithTimeout(r.Context(), deadline.Of(requestTimeout)) // includes the wait for a slot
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
		a.mu.Lock()
		defer a.mu.Unlock()
		// A client that disconnects cancels its own review, which is not worth a warning.
		if r.Context().Err() == nil && err.Error() != a.lastErr {
			a.lastErr = err.Error()
			a.log.Warn("access review failed; denying HTTP requests", zap.Error(err))
		}
		return authResult{code: http.StatusServiceUnavailable, message: "the token could not be reviewed; see the agent's log"}
	}

	if result.code == http.StatusOK {
		a.allowed.Add(key, result, allowTTL)
	} else {
		a.denied.Add(key, result, denyTTL)
	}
	return result
}

func (a *Authorizer) getCached(key authCacheKey) (authResult, bool) {
	value, ok := a.denied.Get(key)
	if !ok {
		value, ok = a.allowed.Get(key)
	}
	result, _ := value.(authResult)
	return result, ok
}

// review returns a denial as a result, and an error only if an API request fails.
func (a *Authorizer) review(ctx context.Context, token, path string) (authResult, error) {
	tokenReview := authenticationv1.TokenReview{
		TypeMeta: metav1.TypeMeta{APIVersion: "authentication.k8s.io/v1", Kind: "TokenReview"},
		Spec:     authenticationv1.TokenReviewSpec{Token: token},
	}
	if err := a.client.Review(ctx, tokenReviews, &tokenReview); err != nil {
		return authResult{}, fmt.Errorf("create TokenReview: %w", kube.Explain(err, AccessRules()...))
	}
	if !tokenReview.Status.Authenticated {
		return authResult{code: http.StatusUnauthorized, message: "the token is invalid or has expired"}, nil
	}

	user := tokenReview.Status.User
	extra := make(map[string]authorizationv1.ExtraValue, len(user.Extra))
	for key, value := range user.Extra {
		extra[key] = authorizationv1.ExtraValue(value)
	}
	accessReview := authorizationv1.SubjectAccessReview{
		TypeMeta: metav1.TypeMeta{APIVersion: "authorization.k8s.io/v1", Kind: "SubjectAccessReview"},
		Spec: authorizationv1.SubjectAccessReviewSpec{
			User:                  user.Username,
			UID:                   user.UID,
			Groups:                user.Groups,
			Extra:                 extra,
			NonResourceAttributes: &authorizationv1.NonResourceAttributes{Path: path, Verb: "get"},
		},
	}
	if err := a.client.Review(ctx, accessReviews, &accessReview); err != nil {
		return authResult{}, fmt.Errorf("create SubjectAccessReview: %w", kube.Explain(err, AccessRules()...))
	}
	if !accessReview.Status.Allowed || accessReview.Status.Denied {
		message := fmt.Sprintf("user %s cannot get this path; grant a ClusterRole with nonResourceURLs: [%q], verbs: [get]",
			user.Username, path)
		return authResult{code: http.StatusForbidden, message: message}, nil
	}
	return authResult{code: http.StatusOK}, nil
}

// AccessRules returns the RBAC rules that an agent needs to authorize bearer tokens.
func AccessRules() []kube.Rule {
	return []kube.Rule{
		kube.Allow("", tokenReviews.Group, tokenReviews.Resource, "create"),
		kube.Allow("", accessReviews.Group, accessReviews.Resource, "create"),
	}
}
