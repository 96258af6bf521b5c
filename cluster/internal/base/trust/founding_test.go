package trust

import (
	"crypto/ed25519"
	"crypto/sha256"
	"fmt"
	"testing"
)

// Servers of different versions may found a cluster together, and a token may be older than the program.
func TestAllThatFollowsFromAFoundingTokenIsFixed(t *testing.T) {
	key := ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))
	token := Token{Role: Founder, Authority: PublicKey(key), Key: key}
	a, err := token.FoundingAuthority()
	if err != nil {
		t.Fatal(err)
	}

	got := fmt.Sprintf("%.8x %s %s", sha256.Sum256(a.Lineage[0]), token.ID(), token.JoinToken(Worker).ID())
	if want := "e0df1360bf2de622 rpgt7x2fsin3la2rvp2gsxyq6q 2imintnfa437dncydqrmu4qhda"; got != want {
		t.Errorf("the certificate's hash and the IDs of the tokens are %q; want %q", got, want)
	}

	next, err := NewAuthority(a)
	if err != nil {
		t.Fatal(err)
	}
	if !a.IsFounding() || next.IsFounding() {
		t.Error("the first generation, and only the first, must be the founding one")
	}
}
