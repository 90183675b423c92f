package noderecovery

import (
	"context"
	"encoding/json"
	"fmt"
	"strings"

	authorizationv1 "k8s.io/api/authorization/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/unstale/unstale/internal/deadline"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/kube"
)

// selfAccessReviews may be created by every authenticated user, through the ClusterRole system:basic-user.
var selfAccessReviews = authorizationv1.SchemeGroupVersion.WithResource("selfsubjectaccessreviews")

// checkAccess reports a missing permission to taint or delete Nodes, which would otherwise first show during an outage. One that
// has just been lost is reported by the next sweep, because a pause through Helm revokes it before the pruner has paused.
func (r *run) checkAccess(ctx context.Context) {
	var denied []string
	for _, verb := range r.Policy.writeVerbs() {
		allowed, err := r.reviewAccess(ctx, verb)
		if err != nil {
			r.addError(err)
			return
		}
		if !allowed {
			denied = append(denied, verb)
		}
	}
	if len(denied) > 0 && !r.hadAccess {
		r.report.AddMessage(status.Forbidden, fmt.Sprintf("no Node could be recovered, because the pruner may not %s Nodes; grant it %s",
			strings.Join(denied, " or "), kube.Allow("", "", "nodes", denied...)))
	}
	r.hadAccess = len(denied) == 0
}

func (r *run) reviewAccess(ctx context.Context, verb string) (allowed bool, err error) {
	review := authorizationv1.SelfSubjectAccessReview{
		TypeMeta: metav1.TypeMeta{APIVersion: selfAccessReviews.GroupVersion().String(), Kind: "SelfSubjectAccessReview"},
		Spec:     authorizationv1.SelfSubjectAccessReviewSpec{ResourceAttributes: &authorizationv1.ResourceAttributes{Verb: verb, Resource: "nodes"}},
	}
	request, err := json.Marshal(review)
	if err != nil {
		return false, err
	}
	ctx, cancel := context.WithTimeout(ctx, deadline.Of(kube.CheckTimeout))
	defer cancel()
	response, err := r.client.CreateRaw(ctx, kube.Ref{Resource: selfAccessReviews}, request)
	if err != nil {
		return false, err
	}
	err = json.Unmarshal(response, &review)
	return review.Status.Allowed, err
}
