package server

import "github.com/unstale/unstale/status/kube"

// AccessRules returns the RBAC rules that an agent needs to authorize bearer tokens.
func AccessRules() []kube.Rule {
	return []kube.Rule{
		kube.Allow("", tokenReviews.Group, tokenReviews.Resource, "create"),
		kube.Allow("", accessReviews.Group, accessReviews.Resource, "create"),
	}
}
