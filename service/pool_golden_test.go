package service

import (
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts/internal/testing/goldentest"
)

func TestASeedGivesTheSameClaimsOnAllArchitectures(t *testing.T) {
	var text strings.Builder
	for _, c := range []struct {
		prefix     string
		prefixBits int
	}{{"10.96.0.0/24", 0}, {"10.0.0.0/8", 0}, {"fd00::/64", 0}, {"10.128.0.0/9", 24}, {"fd00::/24", 64}} {
		pool, err := NewPool(PoolConfig{
			Prefixes:   []netip.Prefix{netip.MustParsePrefix(c.prefix)},
			PrefixBits: c.prefixBits,
			Ports:      [2]uint16{30000, 32767},
			Seed:       1,
		})
		if err != nil {
			t.Fatal(err)
		}

		for _, owner := range []string{"a", "b", "c"} {
			var taken fmt.Stringer
			if c.prefixBits == 0 {
				taken, err = pool.Take(owner)
			} else {
				taken, err = pool.TakePrefix(owner)
			}
			port, portErr := pool.TakePort(owner)
			if err := errors.Join(err, portErr); err != nil {
				t.Fatal(err)
			}
			fmt.Fprintln(&text, c.prefix, taken, port)
		}
	}

	goldentest.Text(t, "testdata/claims.golden", text.String())
}
