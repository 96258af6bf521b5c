package registry

import (
	"fmt"
	"strings"

	"github.com/distribution/reference"
	"github.com/opencontainers/go-digest"

	"github.com/clusterparts/clusterparts"
)

// importedPrefix begins the repository of an image that keeps the name of another registry. No client can name such a
// repository, so the right to push never reaches the names of other registries.
const importedPrefix = "_imported/"

// imageName is a repository of this registry, and either a tag or a digest.
type imageName struct {
	repository, tag string
	digest          digest.Digest
}

// parseName completes the name of a pod's image as the image store does.
func parseName(text string) (imageName, error) {
	const maxLength = 1024
	ref, err := reference.ParseDockerRef(text[:min(len(text), maxLength)])
	if err != nil || len(text) > maxLength {
		return imageName{}, &clusterparts.FieldError{
			Object: "registry",
			Path:   "name",
			Reason: fmt.Sprintf("is %.100q; must be like %s/team/app:1", text, Host),
		}
	}

	name := imageName{repository: importedPrefix + ref.Name()}
	if reference.Domain(ref) == Host {
		name.repository = reference.Path(ref)
	}

	switch ref := ref.(type) {
	case reference.Digested:
		name.digest = ref.Digest()
	case reference.Tagged:
		name.tag = ref.Tag()
	}

	return name, nil
}

// parseTarget reads the name under which an image is pushed.
func parseTarget(to string) (imageName, error) {
	repository, tag, hasTag := strings.Cut(strings.TrimPrefix(to, Host+"/"), ":")
	if !hasTag {
		tag = "latest"
	}

	if !isRepository(repository) || !tagPattern.MatchString(tag) {
		return imageName{}, &clusterparts.FieldError{
			Object: "registry",
			Path:   "to",
			Reason: fmt.Sprintf("is %.100q; must be like team/app:1", to),
		}
	}

	return imageName{repository: repository, tag: tag}, nil
}

// String returns the name as a pod has it.
func (n imageName) String() string {
	full, isImported := strings.CutPrefix(n.repository, importedPrefix)
	if !isImported {
		full = Host + "/" + n.repository
	}

	if n.tag != "" {
		return full + ":" + n.tag
	}
	return full + "@" + n.digest.String()
}

func isImported(repository string) bool {
	return strings.HasPrefix(repository, importedPrefix) && !strings.Contains(repository, "@")
}
