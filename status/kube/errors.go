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

// wrapError adds the verb and the object to an error. If the response is a NotFound for exactly that object, the result
// satisfies IsNotFound. wrapError returns nil if err is nil.
func wrapError(verb string, ref Ref, err error) error {
	if err == nil {
		return nil
	}
	err = fmt.Errorf("%s %s: %w", verb, ref, err)

	status := serverStatus(err)
	details := status.Details
	if status.Reason != metav1.StatusReasonNotFound || details == nil {
		return err
	}
	sameName := ref.Name != "" && details.Name == ref.Name
	// In a NotFound response, the Kind field holds the name of the resource.
	sameResource := details.Kind == ref.Resource.Resource && details.Group == ref.Resource.Group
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

// webhookPattern matches the errors of k8s.io/apiserver/pkg/admission/plugin/webhook, whose code can be 500.
var webhookPattern = regexp.MustCompile(`^Internal error occurred: failed calling webhook "|^admission webhook "[^"]*" denied the request`)

// IsAmbiguous reports whether a write that failed with err may have been applied anyway.
func IsAmbiguous(err error) bool {
	var status apierrors.APIStatus
	rejected := errors.As(err, &status) && (is4xx(status.Status().Code) || webhookPattern.MatchString(status.Status().Message))
	return err != nil && !rejected && !IsTooLarge(err)
}

// IsTransient reports whether err indicates an unreachable or overloaded API server rather than a rejected request.
func IsTransient(err error) bool { return IsAmbiguous(err) || apierrors.IsTooManyRequests(err) }

// IsTooLarge reports whether a write exceeded the size limit of a proxy, the API server or etcd. The API server passes on
// the last as a 500, with the message of etcd or of its gRPC client.
func IsTooLarge(err error) bool {
	message := serverStatus(err).Message
	isFromEtcd := strings.Contains(message, "etcdserver: request is too large") || strings.Contains(message, "message larger than max")
	return isFromEtcd || apierrors.IsRequestEntityTooLargeError(err)
}

func is4xx(code int32) bool {
	return code >= http.StatusBadRequest && code < http.StatusInternalServerError
}

// IsDenied reports whether authorization, admission or validation rejected a request. Webhooks can use any 4xx code, so
// every 4xx counts except for bad credentials (401), missing or expired data (404, 410) and throttling (429). A failed
// precondition is also a 4xx, so callers must check for a failed precondition first.
func IsDenied(err error) bool {
	switch code := serverStatus(err).Code; code {
	case http.StatusUnauthorized, http.StatusNotFound, http.StatusGone, http.StatusTooManyRequests:
		return false
	default:
		return is4xx(code)
	}
}

// forbiddenPattern matches forbiddenMessage in k8s.io/apiserver/pkg/endpoints/handlers/responsewriters.
var forbiddenPattern = regexp.MustCompile(`User "([^"]*)" cannot (\w+) resource "([^"]+)" in API group "([^"]*)"(?: in the namespace "([^"]+)")?`)

// explainedError replaces the message of an error.
type explainedError struct {
	message string
	cause   error
}

func (e *explainedError) Error() string { return e.message }
func (e *explainedError) Unwrap() error { return e.cause }

// Explain adds a remedy to the message of a client-go error. It returns err unchanged if err is nil, already has a
// remedy, or has no known remedy.
//
// For an authorization failure, the remedy names the missing RBAC rule. Explain picks the first of the given rules that
// allows the request. If none does, Explain builds a rule for exactly that request. The rule for a denied read has no verb that
// writes, because reading may be all that the user wants.
func Explain(err error, rules ...Rule) error {
	if _, explained := errors.AsType[*explainedError](err); err == nil || explained {
		return err
	}

	message := err.Error()
	status := serverStatus(err)
	switch match := forbiddenPattern.FindStringSubmatch(status.Message); {
	case match != nil:
		user, verb, resource, group, namespace := match[1], match[2], match[3], match[4], match[5]
		rule := Allow(namespace, group, resource, verb)
		allows := func(r Rule) bool {
			return slices.Contains(r.APIGroups, group) && slices.Contains(r.Resources, resource) && slices.Contains(r.Verbs, verb)
		}
		if i := slices.IndexFunc(rules, allows); i >= 0 {
			rule = rules[i]
		}
		if isRead(verb) {
			rule.Verbs = slices.DeleteFunc(slices.Clone(rule.Verbs), func(verb string) bool { return !isRead(verb) })
		}
		message = strings.Replace(message, status.Message, fmt.Sprintf("forbidden; %s lacks this rule: %s", user, rule), 1)
	case apierrors.IsUnauthorized(err):
		message += "; the API server rejected the credentials (401), so renew the token or the kubeconfig"
	case apierrors.IsNotFound(err) && status.Code == 0: // a 404 without a Status in its body
		message += "; is this the address of a Kubernetes API server?"
	default:
		return err
	}
	return &explainedError{message: message, cause: err}
}

func isRead(verb string) bool { return verb == "get" || verb == "list" || verb == "watch" }
