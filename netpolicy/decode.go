package netpolicy

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"strings"

	"github.com/clusterparts/clusterparts/internal/manifest"
)

// Objects holds policies of both kinds, as Decode returns and New takes them.
type Objects struct {
	Policies        []NetworkPolicy
	ClusterPolicies []ClusterPolicy
}

// Decode reads policies in Kubernetes' JSON: one object, a List or a NetworkPolicyList, or a sequence of these. Decode
// is as strict as kubectl: unknown, wrongly cased and duplicate fields are errors, and every object needs its
// apiVersion and kind, except in a NetworkPolicyList. Decode fills in the API server's defaults for the namespace,
// policyTypes and protocols.
//
// The error joins a *clusterparts.FieldError, with Kubernetes' field path, for every invalid field of every object. An
// unreadable field does not hide errors in other fields. The valid objects are returned even if there is an error.
func Decode(r io.Reader) (Objects, error) { return decodeDocuments(r, false) }

// DecodeOld is Decode for manifests that API servers accepted before Kubernetes 1.36, and that later API servers may
// still store. CIDRs may have host bits, leading zeros (never octal) or IPv4-mapped addresses, and are normalized. The
// status field that Kubernetes 1.24 to 1.27 wrote is ignored.
func DecodeOld(r io.Reader) (Objects, error) { return decodeDocuments(r, true) }

func decodeDocuments(r io.Reader, old bool) (Objects, error) {
	var all Objects
	var errs []error
	dec := json.NewDecoder(r)
	for n := 0; ; n++ {
		var doc json.RawMessage
		if err := dec.Decode(&doc); err == io.EOF {
			break
		} else if err != nil {
			errs = append(errs, fmt.Errorf("netpolicy: reading document %d: %w", n, err))
			break
		}

		objects, found := manifest.Objects(doc)
		at := fmt.Sprintf("document %d", n)
		errs = append(errs, newValidator(at, append(found, checkListType(doc)...)...).Err())
		for _, o := range objects {
			unnamed := strings.TrimSpace(at + " " + o.Path)
			var err error
			if o.Kind == kindClusterPolicy {
				var p ClusterPolicy
				p, err = decodeClusterPolicy(o.Data, o.TypeMeta, unnamed, old)
				if err == nil {
					all.ClusterPolicies = append(all.ClusterPolicies, p)
				}
			} else {
				var p NetworkPolicy
				p, err = decodeNetworkPolicy(o.Data, o.TypeMeta, unnamed, old)
				if err == nil {
					all.Policies = append(all.Policies, p)
				}
			}

			errs = append(errs, err)
		}
	}

	return all, errors.Join(errs...)
}

// checkListType validates the apiVersion and kind of a list, but not those of its items.
func checkListType(data []byte) []manifest.Fault {
	switch t, _ := manifest.Kind(data); {
	case t.Kind == "List":
		return t.Check("v1", t.Kind)
	case t.Kind == kindClusterPolicy+"List":
		return t.Check(clusterAPIVersion, t.Kind)
	case strings.HasSuffix(t.Kind, "List"):
		return t.Check(apiVersion, kindNetworkPolicy+"List")
	}
	return nil
}

// marshalPolicy encodes the manifest of a policy whose Validate has returned invalid. A manifest cannot express some
// faults, such as a missing selector, and the defaults that take their place allow more. reader finds those cases.
func marshalPolicy(document any, invalid error, reader json.Unmarshaler) ([]byte, error) {
	data, err := json.Marshal(document)
	if err == nil && invalid != nil && reader.UnmarshalJSON(data) == nil {
		return nil, invalid
	}
	return data, err
}

func unmarshalPolicy[T any](
	to *T, data []byte, apiVersion, kind string, decode func([]byte, manifest.TypeMeta, string, bool) (T, error),
) error {
	t, found := manifest.Kind(data)
	if len(found) > 0 {
		*to = *new(T)
		return newValidator(kind, found...).Err()
	}

	if t == (manifest.TypeMeta{}) {
		t = manifest.TypeMeta{APIVersion: apiVersion, Kind: kind}
	}

	var err error
	*to, err = decode(data, t, kind, false)
	return err
}

func (f *validator) decodePortNumber(path string, n int32) uint16 {
	if n < 1 || n > 65535 {
		f.addFault(path, "%d is not from 1 to 65535", n)
		return 1
	}
	return uint16(n)
}

func (f *validator) decodeCIDR(path, s string) netip.Prefix {
	if f.legacy {
		s = stripLeadingZeros(s)
	}

	p, err := netip.ParsePrefix(s)
	if err != nil {
		f.addFault(path, "%q is not an address with a prefix length, such as 10.0.0.0/8 or 2001:db8::/64", s)
	}

	if f.legacy {
		p = p.Masked()
		if p.Addr().Is4In6() {
			p = netip.PrefixFrom(p.Addr().Unmap(), p.Bits()-96)
		}
	}

	return p
}

// stripLeadingZeros removes the leading zeros of each number in s.
func stripLeadingZeros(s string) string {
	var plain []byte
	digit := func(c byte) bool { return strings.IndexByte("0123456789abcdefABCDEF", c) >= 0 }
	for i, inside := 0, false; i < len(s); i++ {
		if s[i] != '0' || inside || i+1 == len(s) || !digit(s[i+1]) {
			plain, inside = append(plain, s[i]), digit(s[i])
		}
	}
	return string(plain)
}
