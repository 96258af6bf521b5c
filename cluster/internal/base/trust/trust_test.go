package trust

import (
	"strings"
	"testing"
	"time"
)

func FuzzParseToken(f *testing.F) {
	good := NewToken(Server, PublicKey(NewKey())).Encode()
	for _, text := range []string{good, "\ufeff" + good + "\r\n", good[:40], "clusterparts.", "clusterparts..", ""} {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		if token, err := ParseToken(text); err == nil && !strings.Contains(text, token.Encode()) {
			t.Errorf("%q is read as %q", text, token.Encode())
		}
	})
}

func TestEachSlipInATokenIsNoticed(t *testing.T) {
	token := NewToken(Client, PublicKey(NewKey()))
	text := token.Encode()

	read, err := ParseToken("\ufeff " + text + "\r\n")
	if err != nil || read.Role != Client || !read.Key.Equal(token.Key) || !read.Authority.Equal(token.Authority) {
		t.Fatal(read.Role, err)
	}

	inUTF16 := "\xff\xfe" + strings.Join(strings.Split(text+"\r\n", ""), "\x00") + "\x00"
	if read, err := ParseToken(inUTF16); err != nil || !read.Key.Equal(token.Key) {
		t.Errorf("in UTF-16: %v", err)
	}

	for i := range text {
		for _, slip := range []string{text[:i], text[:i] + string(text[i]^1) + text[i+1:]} {
			if _, err := ParseToken(slip); err == nil {
				t.Errorf("%q is taken for a token", slip)
			}
		}
	}
}

func TestGrantsMergeInAnyOrder(t *testing.T) {
	now := time.Now()
	live := Grants{
		"a":   {Role: Server},
		"b":   {Role: Server},
		"old": {Token: true, Expires: now.Add(-2 * expiredTokensKept)},
	}

	revoked := Grants{"a": {Role: Server, Revoked: true}}
	for _, order := range [][]Grants{{live, revoked}, {revoked, live}} {
		all := Grants{}
		all.Merge(order[0], now)
		all.Merge(order[1], now)
		if len(all) != 2 || !all["a"].Revoked || all["b"].Revoked || all.Merge(live, now) {
			t.Errorf("%+v", all)
		}
	}
}
