package service

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts"
)

func parsePrefixes(all ...string) (parsed []netip.Prefix) {
	for _, s := range all {
		parsed = append(parsed, netip.MustParsePrefix(s))
	}
	return parsed
}

// Claims that the first release stored are restored completely, as a snapshot and one by one as from a store, and are
// written back byte for byte.
func TestReleasedClaimsRestore(t *testing.T) {
	balancers := PoolConfig{Prefixes: parsePrefixes("203.0.113.7/32", "2001:db8::/127")}
	for name, c := range map[string]struct {
		cfg    PoolConfig
		owners map[string]string // by key
	}{
		"addresses": {
			PoolConfig{
				Prefixes: parsePrefixes("10.96.0.0/16", "fd96::/64"),
				Retired:  parsePrefixes("10.95.0.0/24"),
				Ports:    [2]uint16{30000, 32767},
			},
			map[string]string{
				"fd96::ffff:ffff:ffff:ffff": `"committed" <é>`,
				"10.96.0.10":                "kube-system/dns",
				"10.95.0.7":                 "shop/retired",
				"10.96.153.142":             "shop/web",
				"fd96::16d0:78c:4a60:5440":  "shop/web",
				"32004":                     "shop/web",
				"30000":                     "shop/web",
			},
		},
		"ports": {PoolConfig{Ports: [2]uint16{1, 65535}}, map[string]string{"39259": "any", "1": "first", "65535": "last"}},
		"prefixes4": {
			PoolConfig{Prefixes: parsePrefixes("10.244.0.0/16"), PrefixBits: 24},
			map[string]string{"10.244.159.0/24": "node-1", "10.244.0.0/24": "node-2"},
		},
		"prefixes6": {
			PoolConfig{Prefixes: parsePrefixes("fd00::/16"), PrefixBits: 64},
			map[string]string{"fd00:9927:a129:ac54::/64": "node-1", "fd00::/64": "node-2"},
		},
		"loadbalancers": {balancers, map[string]string{"203.0.113.7": "shop/web", "2001:db8::": "shop/web"}},
		"empty":         {balancers, nil},
	} {
		t.Run(name, func(t *testing.T) {
			stored, err := os.ReadFile("testdata/claims-v1/" + name + ".json")
			must(t, err)
			var claims []Claim
			must(t, json.Unmarshal(stored, &claims))
			if len(claims) != len(c.owners) {
				t.Fatalf("%d claims, want %d", len(claims), len(c.owners))
			}

			restored, err := NewPool(c.cfg)
			must(t, err)
			must(t, restored.Restore(claims))
			follower, err := NewPool(c.cfg)
			must(t, err)

			for _, claim := range claims {
				must(t, follower.SetClaim(claim))
			}

			for _, p := range []*Pool{restored, follower} {
				for _, claim := range claims {
					claim.Owner = "other"
					var taken *TakenError
					if err := p.TakeClaim(claim); !errors.As(err, &taken) || taken.Held.Owner != c.owners[claim.Key()] {
						t.Errorf("%s: %v, want it held by %q", claim.Key(), err, c.owners[claim.Key()])
					}
				}

				written, err := json.Marshal(p.Snapshot())
				if err != nil || string(written) != strings.TrimSpace(string(stored)) {
					t.Errorf("written back as %s, %v; want %s", written, err, stored)
				}
			}
		})
	}
}

func TestUnknownClaimVersionIsRejected(t *testing.T) {
	decode := func(version int, fields string) (c Claim) {
		must(t, json.Unmarshal(fmt.Appendf(nil, `{"version":%d,%s}`, version, fields), &c))
		return c
	}

	p := newTestPool(t, "10.0.0.0/24")
	must(t, p.Restore([]Claim{decode(1, `"owner":"a","addr":"10.0.0.1"`)}))
	before := p.Snapshot()

	for _, c := range []Claim{
		decode(2, `"owner":"b","addr":"10.0.0.2"`),
		decode(-1, `"owner":"b","addr":"10.0.0.2"`),
		decode(73, `"holders":["b"]`),
	} {
		for call, err := range map[string]error{
			"Restore":   p.Restore([]Claim{c}),
			"SetClaim":  p.SetClaim(c),
			"TakeClaim": p.TakeClaim(c),
		} {
			var field *clusterparts.FieldError
			if !errors.As(err, &field) ||
				!strings.Contains(field.Reason, fmt.Sprint("unknown format version ", c.Version)) {
				t.Errorf("%s of version %d: %v", call, c.Version, err)
			}
		}
	}

	if after := p.Snapshot(); len(after) != 1 || !slices.Equal(before, after) {
		t.Errorf("the pool changed from %v to %v", before, after)
	}
}
