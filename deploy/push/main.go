// Command push uploads the unstale image to a registry, without a container engine. "make push" runs it.
//
//	push NAME [DIR]
//
// DIR holds the extracted archive that "make image" writes. Without DIR, push only checks that it could upload an image
// as NAME. It uses the login in Docker's config.json, or the credential helper that this file names.
package main

import (
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"regexp"

	"github.com/google/go-containerregistry/pkg/authn"
	"github.com/google/go-containerregistry/pkg/name"
	"github.com/google/go-containerregistry/pkg/v1/layout"
	"github.com/google/go-containerregistry/pkg/v1/remote"
	"github.com/google/go-containerregistry/pkg/v1/remote/transport"
)

// These follow the OCI distribution specification. Package name checks only which characters occur.
var (
	validPath = regexp.MustCompile(`^[a-z0-9]+(([./_]|__|-+)[a-z0-9]+)*$`)
	validTag  = regexp.MustCompile(`^\w[\w.-]*$`)
)

func main() {
	if err := run(os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, "push:", err)
		os.Exit(1)
	}
}

func run(args []string) error {
	if len(args) != 1 && len(args) != 2 {
		return errors.New("usage: push NAME [DIR]")
	}
	// Without strict validation, a name that lacks a registry would be sent to Docker Hub.
	tag, err := name.NewTag(args[0], name.StrictValidation)
	if err == nil && (!validPath.MatchString(tag.RepositoryStr()) || !validTag.MatchString(tag.TagStr())) {
		err = errors.New("its path or its tag has misplaced punctuation, such as a doubled slash")
	}
	if err != nil {
		return fmt.Errorf("%q is not a complete image name: %w\n"+
			"Set IMAGE to a registry's host, a lowercase path and a tag, such as registry.example.com/team/unstale:dev", args[0], err)
	}
	if len(args) == 1 {
		return explain(tag, remote.CheckPushPermission(tag, authn.DefaultKeychain, remote.DefaultTransport))
	}

	// The archive's own index has one entry, which is the index of the images for all architectures.
	archive, err := layout.ImageIndexFromPath(args[1])
	if err != nil {
		return err
	}
	contents, err := archive.IndexManifest()
	if err != nil {
		return err
	}
	digest := contents.Manifests[0].Digest
	index, err := archive.ImageIndex(digest)
	if err != nil {
		return err
	}
	if err := remote.WriteIndex(tag, index, remote.WithAuthFromKeychain(authn.DefaultKeychain)); err != nil {
		return explain(tag, err)
	}
	fmt.Printf("Pushed %s, with the digest %s.\n", args[0], digest)
	return nil
}

// explain adds the remedy to the error of a request to the registry. It returns nil if err is nil.
func explain(tag name.Tag, err error) error {
	if err == nil {
		return nil
	}
	host := tag.RegistryStr()
	response, answered := errors.AsType[*transport.Error](err)
	if answered && (response.StatusCode == http.StatusUnauthorized || response.StatusCode == http.StatusForbidden) {
		return fmt.Errorf("%[1]s refused the upload: %[2]w\n"+
			"Check the path in IMAGE, and log in as a user who may push to %[3]s, with one of these commands:\n"+
			"  docker login %[1]s\n"+
			"  helm registry login %[1]s --registry-config ~/.docker/config.json", host, err, tag.RepositoryStr())
	}
	if _, unreachable := errors.AsType[net.Error](err); unreachable {
		return fmt.Errorf("cannot connect to %s: %w\n"+
			"Check the host and the port in IMAGE, and that this machine can reach the registry and trusts its certificate", host, err)
	}
	return fmt.Errorf("upload %s: %w", tag, err)
}
