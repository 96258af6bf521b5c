package membership

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"reflect"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/validation"
)

// Attributes are the metadata that a member publishes about itself. Only that member changes them, with [Members.Set].
type Attributes struct {
	// Labels classify the member: its zone (clusterparts.LabelZone), its hardware, its role.
	Labels clusterparts.Labels `json:"labels,omitempty"`
	// Annotations are free text under any key.
	Annotations map[string]string `json:"annotations,omitempty"`
	// Resources are the capacity that the member offers, by name: "cpu" in millicores, "memory" in bytes.
	Resources map[string]int64 `json:"resources,omitempty"`
	// Taints repel work that does not tolerate them. Taints use kubectl's syntax: "key=value:NoSchedule".
	Taints []string `json:"taints,omitempty"`
	// Conditions are the member's current problems, by name, with a reason: "DiskPressure": "92 % full". A scheduler
	// that recognizes a condition places no new work on the member, and leaves running work alone.
	Conditions map[string]string `json:"conditions,omitempty"`
	// Cordoned asks for no new work; running work stays. The member sets the field itself; an operator's cordon belongs
	// in a store.
	Cordoned bool `json:"cordoned,omitempty"`
	// Draining asks for no new work, and for running work to be moved elsewhere.
	Draining bool `json:"draining,omitempty"`
	// Offers are the addresses of the member's services: "store" → 10.0.0.1:7001. Wildcards (0.0.0.0, ::) are invalid.
	// If the advertised address changes and the machine has lost the old address, the offers at that address move to
	// the new address.
	Offers map[string]netip.AddrPort `json:"offers,omitempty"`
	// Addrs are further addresses of the machine. If both Addrs and Config.Network are nil, Open adds the address of
	// the other IP family from the network interface that has Member.Addr, and keeps it current until Set changes
	// Addrs.
	Addrs []netip.Addr `json:"addrs,omitzero"`
}

// Clone returns a copy that shares nothing with a.
func (a Attributes) Clone() Attributes {
	a.Labels = maps.Clone(a.Labels)
	a.Annotations = maps.Clone(a.Annotations)
	a.Resources = maps.Clone(a.Resources)
	a.Taints = slices.Clone(a.Taints)
	a.Conditions = maps.Clone(a.Conditions)
	a.Offers = maps.Clone(a.Offers)
	a.Addrs = slices.Clone(a.Addrs)
	return a
}

// Validate returns nil, or a *clusterparts.FieldError for each invalid field, joined. Other members' attributes are
// reported as they publish them, valid or not.
func (a Attributes) Validate() error {
	errs := validation.FieldErrors{Object: "membership.Attributes"}
	a.collectFaults(&errs, "")
	return errs.Err()
}

// collectFaults adds the invalid fields to errs, with prefix before each path.
func (a Attributes) collectFaults(errs *validation.FieldErrors, prefix string) {
	var joined interface{ Unwrap() []error }
	if errors.As(a.Labels.Validate(), &joined) {
		for _, err := range joined.Unwrap() {
			if fe, ok := errors.AsType[*clusterparts.FieldError](err); ok {
				errs.Add(prefix+"Labels", fe.Reason)
			}
		}
	}

	if _, ok := a.Annotations[""]; ok {
		errs.Add(prefix+"Annotations", "has an empty key")
	}

	for _, k := range slices.Sorted(maps.Keys(a.Resources)) {
		if k == "" {
			errs.Add(prefix+"Resources", "has an empty key")
		}
		if a.Resources[k] < 0 {
			errs.Add(prefix+"Resources["+k+"]", "is negative")
		}
	}

	if slices.Contains(a.Taints, "") {
		errs.Add(prefix+"Taints", "contains an empty taint")
	}

	if _, ok := a.Conditions[""]; ok {
		errs.Add(prefix+"Conditions", "has an empty name")
	}

	for _, k := range slices.Sorted(maps.Keys(a.Offers)) {
		if k == "" {
			errs.Add(prefix+"Offers", "has an empty key")
		}
		if !a.Offers[k].IsValid() {
			errs.Add(prefix+"Offers["+k+"]", "is not a valid address")
		} else if a.Offers[k].Addr().Unmap().IsUnspecified() {
			errs.Addf(prefix+"Offers["+k+"]", "%s is a wildcard; offer an address that other machines can dial",
				a.Offers[k])
		}
	}

	if slices.ContainsFunc(a.Addrs, func(x netip.Addr) bool { return !x.IsValid() }) {
		errs.Add(prefix+"Addrs", "contains an invalid address")
	}
}

const (
	minorChangeDelay   = 10 * time.Second // the longest that a minor change waits to be announced
	minorChangeDivisor = 20
)

// isMinorChange reports whether the attributes differ only in Resources, each by less than 5 %. Such a change can wait;
// otherwise a thousand members that report their load would flood the cluster.
func isMinorChange(announced, now Attributes) bool {
	if len(announced.Resources) != len(now.Resources) || len(now.Resources) == 0 {
		return false
	}

	for k, v := range now.Resources {
		was, ok := announced.Resources[k]
		if d := max(v-was, was-v); !ok || d != 0 && d >= was/minorChangeDivisor {
			return false
		}
	}

	announced.Resources, now.Resources = nil, nil
	return reflect.DeepEqual(announced, now)
}

// encodeLimited returns the wire form: deterministic JSON of at most limit bytes, or nil for empty attributes.
func (a Attributes) encodeLimited(limit int) ([]byte, error) {
	b, err := json.Marshal(a)
	if err != nil {
		return nil, fmt.Errorf("membership: encoding attributes: %w", err)
	}
	if len(b) > limit {
		return nil, fmt.Errorf("%w: %d bytes, limit %d", ErrTooLarge, len(b), limit)
	}
	if string(b) == "{}" {
		return nil, nil
	}

	return b, nil
}

// decodeAttributes is the inverse of encodeLimited. It ignores unknown fields, which a later version may add.
func decodeAttributes(b []byte) (a Attributes, err error) {
	if len(b) == 0 {
		return a, nil
	}
	if len(b) > maxAttributes {
		return a, ErrTooLarge
	}

	if err := json.Unmarshal(b, &a); err != nil {
		return Attributes{}, fmt.Errorf("membership: decoding attributes: %w", err)
	}

	return a, nil
}
