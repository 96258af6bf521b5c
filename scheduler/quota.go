package scheduler

import (
	"maps"
	"strings"

	"github.com/clusterparts/clusterparts/internal/manifest"
)

// Quota limits the total requests of the bound pods in a namespace. All quotas of a namespace apply. A nominated pod
// counts too, except against pods of higher priority.
type Quota struct {
	Namespace, Name string
	Hard            Resources // resources that are not listed are unlimited; ResourcePods limits the number of pods
}

// Key returns namespace/name.
func (q Quota) Key() string { return q.Namespace + "/" + q.Name }

// Validate returns a [*clusterparts.FieldError] for each invalid field, joined.
func (q Quota) Validate() error {
	c := newValidator("Quota " + q.Key())
	c.checkNameSyntax("metadata.namespace", q.Namespace, manifest.DNSLabel)
	c.checkNameSyntax("metadata.name", q.Name, manifest.DNSSubdomain)
	c.checkResources("spec.hard", q.Hard)
	return c.Err()
}

// SetQuota adds or replaces a quota. Bound pods are not affected. An invalid quota is rejected with the error of
// [Quota.Validate].
func (s *State) SetQuota(new Quota) error {
	new.Hard = maps.Clone(new.Hard)
	if new.Hard == nil {
		new.Hard = Resources{}
	}
	return s.applyIfValid(new.Validate(), quotaMutation(new.Namespace, new.Name, new.Hard))
}

// DeleteQuota removes a quota by its Key. An unknown key is not an error.
func (s *State) DeleteQuota(key string) error {
	namespace, name, _ := strings.Cut(key, "/")
	return s.applyIf(func() bool { return s.eng.Quota(namespace, name) != nil }, quotaMutation(namespace, name, nil))
}

func quotaMutation(namespace, name string, hard Resources) mutation {
	return &valueMutation[Resources]{
		hard,
		func(s *sharedState, hard Resources) Resources { return s.eng.SetQuota(namespace, name, hard) },
	}
}
