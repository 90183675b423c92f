package server

import "github.com/unstale/unstale/status/kubeapi"

// AccessRules are what an agent needs that serves elsewhere than on loopback, or metrics with tokens.
func AccessRules() []kubeapi.Rule {
	return []kubeapi.Rule{
		kubeapi.Allow("", tokenReviews.Group, tokenReviews.Resource, "create"),
		kubeapi.Allow("", accessReviews.Group, accessReviews.Resource, "create"),
	}
}
