// Command image packs unstale's image for several architectures, without a container engine. `make image` calls it with
// the programs that it has built.
//
//	image -o FILE -name NAME -version VERSION -commit COMMIT -date DATE -licenses FILE ARCHITECTURE=PROGRAM...
package main

import (
	"errors"
	"flag"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/unstale/unstale/deploy/oci"
)

func main() {
	out := flag.String("o", "unstale-image.tar", "`file` to write")
	name := flag.String("name", "ghcr.io/unstale/unstale:dev", "the image's `name`, in full")
	version := flag.String("version", "dev", "of the program")
	commit := flag.String("commit", "unknown", "that it was built from")
	date := flag.String("date", "unknown", "of the commit, as RFC 3339 has it")
	licenses := flag.String("licenses", "/dev/null", "`file` with the licences of all that is in the program")
	flag.Parse()
	image, err := newImage(*name, *version, *commit, *date, flag.Args())
	if err == nil {
		image.Licenses, err = os.ReadFile(*licenses)
	}
	if err == nil {
		err = write(image, *out)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "image:", err)
		os.Exit(1)
	}
}

// newImage is an image with a program for each architecture, given as ARCHITECTURE=PATH.
func newImage(name, version, commit, date string, programs []string) (oci.Image, error) {
	image := oci.Image{
		Name: name, Entrypoint: "/unstale", User: "65532:65532",
		Labels: map[string]string{
			"org.opencontainers.image.title":       "unstale",
			"org.opencontainers.image.description": "Garbage collector for per-node state in Kubernetes",
			"org.opencontainers.image.source":      "https://github.com/unstale/unstale",
			"org.opencontainers.image.licenses":    "Apache-2.0",
			"org.opencontainers.image.version":     version,
			"org.opencontainers.image.revision":    commit,
			"org.opencontainers.image.created":     date,
		},
		Created: time.Unix(0, 0), // outside a repository nobody knows
	}
	if date != "unknown" {
		var err error
		if image.Created, err = time.Parse(time.RFC3339, date); err != nil {
			return image, fmt.Errorf("read -date: %w", err)
		}
	}
	if len(programs) == 0 {
		return image, errors.New("say which programs go into it: ARCHITECTURE=PROGRAM")
	}
	for _, p := range programs {
		architecture, path, _ := strings.Cut(p, "=")
		code, err := os.ReadFile(path)
		if err != nil {
			return image, fmt.Errorf("read the program for %s: %w", architecture, err)
		}
		image.Programs = append(image.Programs, oci.Program{Architecture: architecture, Code: code})
	}
	return image, nil
}

// write makes the file appear whole, and prints the image's digest.
func write(image oci.Image, path string) error {
	part := fmt.Sprintf("%s.%d", path, os.Getpid())
	file, err := os.Create(part)
	if err != nil {
		return err
	}
	defer os.Remove(part)
	defer file.Close()
	digest, err := image.Write(file)
	if err != nil {
		return err
	}
	if err := file.Close(); err != nil {
		return err
	}
	if err := os.Rename(part, path); err != nil {
		return err
	}
	fmt.Printf("%s: %s, %s\n", path, image.Name, digest)
	return nil
}
