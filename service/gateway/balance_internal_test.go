package gateway

import (
	"crypto/sha256"
	"fmt"
	"testing"
)

// All gateways must send a key to the same endpoint.
func TestKeysGetTheSameEndpointsOnAllArchitectures(t *testing.T) {
	u, endpoints := &upstream{}, &tier{}
	u.upstreamSettings = &upstreamSettings{}
	for i := range 20 {
		addr, share := fmt.Sprintf("10.0.0.%d:80", i), uint64(1+i*37%100)
		e := &endpoint{upstream: u, addr: addr, hash: hashText(addr)}
		endpoints.members = append(endpoints.members, member{endpoint: e, share: share})
		endpoints.total += share
	}

	hash := sha256.New()
	for i := range 2000 {
		fmt.Fprintln(hash, u.chooseByHash(endpoints, hashText(fmt.Sprint("key", i)), nil).addr)
	}

	if got, want := fmt.Sprintf("%.8x", hash.Sum(nil)), "d9ee96e685f5e627"; got != want {
		t.Errorf("the choices have the hash %s, want %s", got, want)
	}
}
