package envd

import (
	"crypto/sha256"
	"crypto/subtle"
	"encoding/base64"
	"net/http"
	"strconv"
	"strings"
	"time"
)

// maxSignedBytes bounds the work for a stranger, whose signature may be tried with the token of each sandbox.
const maxSignedBytes = 4 << 10

// Signature lets a URL read or write one file without the sandbox's token. It is a hash of the request and that token.
type Signature struct {
	hash                    string
	beforeToken, afterToken string
}

// IsSigned reports whether a request claims to have a [Signature].
func IsSigned(r *http.Request) bool { return r.URL.Path == "/files" && r.URL.Query().Has("signature") }

// ParseSignature returns the signature of a request. The error is an [*Error], also for a signature that has expired.
func ParseSignature(r *http.Request) (Signature, error) {
	query := r.URL.Query()

	operation := "read"
	if r.Method == http.MethodPost {
		operation = "write"
	}

	s := Signature{
		hash:        query.Get("signature"),
		beforeToken: query.Get("path") + ":" + operation + ":" + query.Get("username") + ":",
	}
	if len(s.beforeToken) > maxSignedBytes || strings.Contains(query.Get("username"), ":") {
		return Signature{}, invalid("path or username", "is too long, or the username has a colon")
	}
	if !query.Has("signature_expiration") {
		return s, nil
	}

	expires, err := strconv.ParseInt(query.Get("signature_expiration"), 10, 64)
	if err != nil {
		return Signature{}, invalid("signature_expiration", "must be a number of seconds since 1970")
	}
	if expires < time.Now().Unix() {
		return Signature{}, errorf(http.StatusUnauthorized, "signature is already expired")
	}

	s.afterToken = ":" + strconv.FormatInt(expires, 10)
	return s, nil
}

// IsMadeWith reports whether the holder of a token has made the signature. No signature is made with "".
func (s Signature) IsMadeWith(token string) bool {
	sum := sha256.Sum256([]byte(s.beforeToken + token + s.afterToken))
	want := "v1_" + base64.RawStdEncoding.EncodeToString(sum[:])
	return token != "" && subtle.ConstantTimeCompare([]byte(s.hash), []byte(want)) == 1
}
