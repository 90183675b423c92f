package kube

import (
	"errors"
	"fmt"
	"net/http"
	"regexp"
	"slices"
	"strings"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

var errUnexpectedResponse = errors.New("unexpected response; is this the address of a Kubernetes API server?")

// notFoundError marks a NotFound response that names the requested object.
type notFoundError struct{ error }

func (e notFoundError) Unwrap() error { return e.error }

// IsNotFound reports whether the API server itself responded that the object passed to a Client method does not exist.
// Unlike apierrors.IsNotFound, it is false for a 404 from a proxy or for a resource that is not served.
func IsNotFound(err error) bool { return errors.As(err, &notFoundError{}) }

// wrapError adds the verb and object to an error, and marks it for IsNotFound if the response names that object. It
// returns nil if err is nil.
func wrapError(verb string, ref Ref, err error) error {
	if err == nil {
		return nil
	}
	err = fmt.Errorf("%s %s: %w", verb, ref, err)
	s := serverStatus(err)
	if s.Reason != metav1.StatusReasonNotFound || s.Details == nil {
		return err
	}
	sameName := ref.Name != "" && s.Details.Name == ref.Name
	sameResource := s.Details.Kind == ref.Resource.Resource && s.Details.Group == ref.Resource.Group
	if sameName && sameResource {
		return notFoundError{err}
	}
	return err
}

// serverStatus returns the Status in the response, or the zero value if client-go synthesized it or there is none.
func serverStatus(err error) metav1.Status {
	var status apierrors.APIStatus
	if !errors.As(err, &status) || apierrors.IsUnexpectedServerError(err) {
		return metav1.Status{}
	}
	return status.Status()
}

// IsAmbiguous reports whether a write that failed with err may have been applied anyway.
func IsAmbiguous(err error) bool {
	if err == nil {
		return false
	}
	// Only a 4xx response shows that the API server rejected the write.
	var status apierrors.APIStatus
	isRejected := errors.As(err, &status) && status.Status().Code/100 == 4
	return !isRejected
}

// IsDenied reports whether authorization, admission or validation rejected a request. Webhooks can use any 4xx code, so
// callers must rule out failed preconditions first.
func IsDenied(err error) bool {
	switch code := serverStatus(err).Code; code {
	case http.StatusUnauthorized, http.StatusNotFound, http.StatusGone, http.StatusTooManyRequests:
		return false
	default:
		return code/100 == 4
	}
}

// IsNotAuthorized reports whether err is a 403 that concerns the caller. Admission denials concern the object instead.
func IsNotAuthorized(err error) bool {
	return apierrors.IsForbidden(err) && !admissionPattern.MatchString(err.Error())
}

// admissionPattern matches the denials of webhooks and ValidatingAdmissionPolicies.
var admissionPattern = regexp.MustCompile(`(admission webhook|ValidatingAdmissionPolicy) .* denied (the )?request`)

// forbiddenPattern matches forbiddenMessage in k8s.io/apiserver/pkg/endpoints/handlers/responsewriters.
var forbiddenPattern = regexp.MustCompile(`User "([^"]*)" cannot (\w+) resource "([^"]+)" in API group "([^"]*)"(?: in the namespace "([^"]+)")?`)

// explainedError replaces the message of an error.
type explainedError struct {
	message string
	cause   error
}

func (e *explainedError) Error() string { return e.message }
func (e *explainedError) Unwrap() error { return e.cause }

// Explain adds a remedy to a client-go error if one is known, and otherwise returns err. For an authorization failure it
// names the missing rule: the first of rules that allows the request, or else the narrowest one.
func Explain(err error, rules ...Rule) error {
	if _, ok := errors.AsType[*explainedError](err); ok || err == nil {
		return err
	}
	message := err.Error()
	status := serverStatus(err)
	switch match := forbiddenPattern.FindStringSubmatch(status.Message); {
	case match != nil:
		user, verb, resource, group, namespace := match[1], match[2], match[3], match[4], match[5]
		rule := Allow(namespace, group, resource, verb)
		if i := slices.IndexFunc(rules, func(r Rule) bool { return r.allows(group, resource, verb) }); i >= 0 {
			rule = rules[i]
		}
		message = strings.Replace(message, status.Message, fmt.Sprintf("forbidden; %s lacks this rule: %s", user, rule), 1)
	case apierrors.IsUnauthorized(err):
		message += "; the API server rejected the credentials (401), so renew the token or the kubeconfig"
	case apierrors.IsNotFound(err) && status.Code == 0:
		message += "; is this the address of a Kubernetes API server?"
	default:
		return err
	}
	return &explainedError{message, err}
}
