package scheduler

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"

	"github.com/clusterparts/clusterparts/internal/manifest"
	"github.com/clusterparts/clusterparts/scheduler/internal/kube"
)

// ParseQuantity parses a Kubernetes quantity: a decimal number with an optional suffix, which is one of n, u, m, k, M,
// G, T, P, E, one of Ki, Mi, Gi, Ti, Pi, Ei, or an exponent (e3, E3). CPU is returned in millicores and other resources
// in whole units, rounded up.
func ParseQuantity(resource, s string) (int64, error) { return kube.ParseQuantity(resource, s) }

// FormatQuantity writes a quantity so that ParseQuantity reads it back.
func FormatQuantity(resource string, v int64) string { return kube.FormatQuantity(resource, v) }

// UnmarshalJSON reads an object of quantities, each a string or a number.
func (r *Resources) UnmarshalJSON(data []byte) error {
	var q kube.Quantities
	if err := json.Unmarshal(data, &q); err != nil {
		return err
	}

	if q == nil {
		*r = nil
		return nil
	}

	var l []manifest.Fault
	out := Resources{}
	maps.Copy(out, q.Parse("", &l))

	var errs []error
	for _, f := range l {
		errs = append(errs, fmt.Errorf("%s: %s", f.Path, f.Reason))
	}

	if err := errors.Join(errs...); err != nil {
		return err
	}

	*r = out
	return nil
}

// MarshalJSON writes an object of quantities.
func (r Resources) MarshalJSON() ([]byte, error) {
	if r == nil {
		return []byte("null"), nil
	}
	if len(r) == 0 {
		return []byte("{}"), nil
	}
	return json.Marshal(kube.FormatQuantities(r))
}
