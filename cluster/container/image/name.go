package image

import (
	_ "crypto/sha256" // the algorithms of digests
	_ "crypto/sha512"
	"fmt"
	"regexp"

	"github.com/distribution/reference"
	"github.com/opencontainers/go-digest"
)

// imageName is a name in full: it has a registry, and either a tag or a digest.
type imageName struct {
	registry, repository string
	tag                  string
	digest               digest.Digest
}

// parseName completes a name as Docker does: "redis" is "docker.io/library/redis:latest", and a digest overrides a tag.
func parseName(text string) (imageName, error) {
	const maxLength = 1024
	if len(text) > maxLength {
		return imageName{}, fieldError("image", "name", fmt.Sprintf("is longer than %d bytes", maxLength))
	}

	ref, err := reference.ParseDockerRef(text)
	if err != nil {
		return imageName{}, fieldError("image", "name", fmt.Sprintf("%q is not like registry.example/team/app:1.2: %s",
			text, printable(err.Error())))
	}

	name := imageName{registry: reference.Domain(ref), repository: reference.Path(ref)}
	switch ref := ref.(type) {
	case reference.Digested:
		name.digest = ref.Digest()
	case reference.Tagged:
		name.tag = ref.Tag()
	}

	return name, nil
}

func (n imageName) String() string {
	if n.digest != "" {
		return n.registry + "/" + n.repository + "@" + n.digest.String()
	}
	return n.registry + "/" + n.repository + ":" + n.tag
}

// tagOrDigest is how a registry is asked for the manifest.
func (n imageName) tagOrDigest() string { return n.tag + n.digest.String() }

var leaseName = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9._-]{0,99}$`)

func checkLease(object, path, lease string) error {
	if !leaseName.MatchString(lease) {
		return fieldError(object, path,
			"must be 1 to 100 letters, digits, dots, dashes and underscores, and begin with a letter or digit")
	}
	return nil
}
