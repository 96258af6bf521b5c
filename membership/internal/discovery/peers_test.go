package discovery

import (
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"testing"
)

// For any file content, the parsed addresses are dialable and survive a round trip.
func FuzzPeers(f *testing.F) {
	dir := f.TempDir()
	if err := WritePeers(dir, "test", []netip.AddrPort{netip.MustParseAddrPort("10.0.0.1:7946")}); err != nil {
		f.Fatal(err)
	}

	b, err := os.ReadFile(filepath.Join(dir, peersFile))
	if err != nil {
		f.Fatal(err)
	}

	f.Add(b)
	f.Add(b[:len(b)/2])
	f.Add([]byte(`{"version":1,"cluster":"test","addrs":["","[::]:0","[fe80::1%eth0]:7","x"]}`))

	f.Fuzz(func(t *testing.T, b []byte) {
		if err := os.WriteFile(filepath.Join(dir, peersFile), b, 0o600); err != nil {
			t.Fatal(err)
		}

		addrs, err := ReadPeers(dir, "test")
		if err != nil && addrs != nil || len(addrs) > MaxPeers {
			t.Fatalf("%q: %d addresses, %v", b, len(addrs), err)
		}

		for _, a := range addrs {
			if !a.IsValid() || a.Port() == 0 {
				t.Errorf("%q: %v", b, a)
			}
		}

		if err := WritePeers(dir, "test", addrs); err != nil {
			t.Fatal(err)
		}
		if again, err := ReadPeers(dir, "test"); err != nil || !slices.Equal(again, addrs) {
			t.Errorf("%q: %v, then %v", b, addrs, again)
		}
	})
}
