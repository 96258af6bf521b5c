package envd

import (
	"net/http"
	"net/url"
	"path"
	"testing"
)

// A sandbox writes its own /etc/passwd.
func FuzzParseUser(f *testing.F) {
	f.Add("root:x:0:0::/root:/bin/sh\nuser:x:1:1::../home:\n", "user", "~/../a")
	f.Add("user:x:1", "user", "")

	f.Fuzz(func(t *testing.T, passwd, name, file string) {
		if u, exists := parseUser(passwd, name); exists && !path.IsAbs(u.resolve(file)) {
			t.Errorf("%q is not absolute", u.resolve(file))
		}
	})
}

func FuzzParseSignature(f *testing.F) {
	f.Add("path=a&username=user&signature=v1_x&signature_expiration=99999999999")
	f.Add("signature=&signature_expiration=%")

	f.Fuzz(func(t *testing.T, query string) {
		signature, _ := ParseSignature(&http.Request{URL: &url.URL{RawQuery: query}})
		if signature.IsMadeWith("token") || signature.IsMadeWith("") {
			t.Error("the signature is accepted")
		}
	})
}
