package registry

import (
	"context"
	"encoding/json"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/opencontainers/go-digest"

	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
)

// revisionPrefix has the templates that workloads of every kind have had, by the owner's key, a bar and a hash.
const revisionPrefix = workload.Prefix + "revisions/"

// imageField finds the images in a row without decoding the row, whichever kind of workload it is. A manifest
// names the image of a volume as its reference.
var imageField = regexp.MustCompile(`"(?:image|reference)"\s*:\s*("[^"]+")`)

// uses are the pods and workloads that name the images of one repository.
type uses struct {
	byDigest map[digest.Digest][]imageUser
	byTag    map[string][]imageUser
}

// imageUser is a pod, the template of a workload, or a revision of a workload.
type imageUser struct {
	name string // for messages

	// These are set for pods only.
	isFinished, isActive bool
	created              raftstore.Revision
	alwaysPulls          bool
}

// mayRunReplaced reports whether a user of a tag may run an image that the tag has left. A pod does not report which
// image it runs. tag is zero if the tag is gone.
func (u imageUser) mayRunReplaced(tag storedTag) bool {
	hasPulledSince := u.alwaysPulls && tag.id != "" && u.created > tag.revision
	return u.isActive && !hasPulledSince
}

// usesSearch fills in the uses of some repositories.
type usesSearch struct {
	byRepository map[string]uses
	names        map[string]imageName // by the text in JSON; most pods have the same few images
}

// AddUsers makes each row under a prefix of the store a user of the images that it names in a JSON member "image", as
// a pod is. Call it on each server. AddUsers may be called again with the same prefix.
func (r *Registry) AddUsers(prefix string) { r.userPrefixes.Store(prefix, true) }

// findUses returns the uses of each of the repositories.
func (r *Registry) findUses(ctx context.Context, repositories ...string) (map[string]uses, error) {
	s := usesSearch{map[string]uses{}, map[string]imageName{}}
	for _, repository := range repositories {
		s.byRepository[repository] = uses{map[digest.Digest][]imageUser{}, map[string][]imageUser{}}
	}

	pods := r.node.Pods.Prefix()
	prefixes := []string{r.node.Sets.Prefix(), r.node.Manifests.Prefix(), revisionPrefix, pods}
	for prefix := range r.userPrefixes.Range {
		prefixes = append(prefixes, prefix.(string))
	}

	for _, prefix := range prefixes {
		for kv, err := range r.node.Store.Range(ctx, raftstore.Range{Prefix: prefix}) {
			if err != nil {
				return nil, fmt.Errorf("finding the users of images: %w", err)
			}

			names := append(s.findNames(kv.Value), s.findPendingSave(kv.Value)...)
			if len(names) == 0 {
				continue
			}

			u := imageUser{name: r.describeUser(kv.Key)}
			if prefix == pods {
				s.addPod(names, u, kv)
				continue
			}

			for _, name := range names {
				s.add(name, u)
			}
		}
	}

	return s.byRepository, nil
}

// findNames returns the images of a row that are in the wanted repositories.
func (s usesSearch) findNames(row []byte) (names []imageName) {
	for _, match := range imageField.FindAllSubmatch(row, -1) {
		name, isKnown := s.names[string(match[1])]
		if !isKnown {
			name = decodeName(match[1])
			s.names[string(match[1])] = name
		}

		if _, isWanted := s.byRepository[name.repository]; isWanted {
			names = append(names, name)
		}
	}

	return names
}

// decodeName reads a string of JSON, in which a manifest's author may have used escapes. An invalid name is in no
// repository.
func decodeName(quoted []byte) imageName {
	var text string
	if json.Unmarshal(quoted, &text) != nil {
		return imageName{}
	}

	name, _ := parseName(text)
	return name
}

func (s usesSearch) add(name imageName, u imageUser) {
	found := s.byRepository[name.repository]
	if name.digest != "" {
		found.byDigest[name.digest] = append(found.byDigest[name.digest], u)
	} else {
		found.byTag[name.tag] = append(found.byTag[name.tag], u)
	}
}

// addPod takes a pod that cannot be decoded for a pod that may run any image of its tags.
func (s usesSearch) addPod(names []imageName, u imageUser, kv raftstore.KV) {
	var pod workload.Pod
	isDecoded := json.Unmarshal(kv.Value, &pod) == nil
	containers := append(pod.AllContainers(), pod.Debug...)
	for _, v := range pod.Volumes {
		containers = append(containers, workload.Container{Image: v.Image, PullPolicy: v.PullPolicy})
	}

	u.isFinished = isDecoded && pod.Finished() && !pod.KeepFiles
	u.isActive = !u.isFinished
	u.created = kv.Create

	for _, name := range names {
		u.alwaysPulls = isDecoded && !slices.ContainsFunc(containers, func(c workload.Container) bool {
			return s.names[strconv.Quote(c.Image)] == name && c.PullPolicy.For(c.Image) != workload.PullAlways
		})
		s.add(name, u)
	}
}

// describeUser names the row with a key in the words of kubectl.
func (r *Registry) describeUser(key string) string {
	if revision, ok := strings.CutPrefix(key, revisionPrefix); ok {
		owner, _, _ := strings.Cut(revision, "|")
		return "a revision of " + r.describeUser(owner)
	}
	if name, ok := strings.CutPrefix(key, r.node.Pods.Prefix()); ok {
		return "pod " + name
	}
	if name, ok := strings.CutPrefix(key, r.node.Sets.Prefix()); ok {
		return "set " + name
	}
	if name, ok := strings.CutPrefix(key, r.node.Manifests.Prefix()); ok {
		return strings.Replace(name, "/", " ", 1)
	}

	return key
}
