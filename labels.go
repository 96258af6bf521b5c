package clusterparts

import (
	"maps"
	"slices"

	"github.com/clusterparts/clusterparts/internal/manifest"
)

// Labels are key-value pairs that follow Kubernetes' rules for length and characters. A key is a name of at most 63
// characters ("app"), optionally prefixed by a domain name and a slash ("example.com/app"). A value is empty or follows
// the rules for a name.
type Labels map[string]string

// Validate returns nil, or an error that joins a [*FieldError] for each invalid key and value.
func (l Labels) Validate() error {
	var f manifest.Faults
	validateLabelMap(&f, "", l)
	return joinFieldErrors(f, "Labels")
}

// validateLabelMap validates the labels at path.
func validateLabelMap(f *manifest.Faults, path string, l Labels) {
	for _, k := range slices.Sorted(maps.Keys(l)) {
		if why := manifest.LabelKey(k); why != "" {
			f.Addf(path, "key %q: %s", k, why)
		}
		if why := manifest.LabelValue(l[k]); why != "" {
			f.Addf(path, "value %q of %q: %s", l[k], k, why)
		}
	}
}
