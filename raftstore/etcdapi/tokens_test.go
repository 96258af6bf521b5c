package etcdapi

import (
	"testing"
	"time"
)

func FuzzToken(f *testing.F) {
	a := &accounts{TokenKey: []byte("key"), Users: map[string]*account{root: {}, "app": {}}}
	issued := a.newToken("app", time.Unix(1, 0))
	f.Add(issued)
	f.Add(issued + "\n")
	f.Add(issued[:50])

	f.Fuzz(func(t *testing.T, token string) {
		if user, _, isValid := a.verifyToken(token); isValid != (token == issued) {
			t.Errorf("%q, of %q: %t", token, user, isValid)
		}
	})
}
