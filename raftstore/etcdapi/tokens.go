package etcdapi

import (
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/base64"
	"encoding/binary"
	"maps"
	"strings"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/metadata"
)

// A token is, in base64: an HMAC, the time of its issue in milliseconds, and the user's name. All nodes can check it
// without a write. The HMAC also covers the hash of the password, so a new password ends the user's tokens.

const tokenHeaderBytes = sha256.Size + 8

func (a *accounts) newToken(user string, issued time.Time) string {
	claims := append(binary.BigEndian.AppendUint64(nil, uint64(issued.UnixMilli())), user...)
	passwordSum, mac := sha256.Sum256(a.Users[user].Hash), hmac.New(sha256.New, a.TokenKey)
	_, _ = mac.Write(append(passwordSum[:], claims...))
	return base64.RawURLEncoding.EncodeToString(append(mac.Sum(nil), claims...))
}

// verifyToken does not judge the token's age.
func (a *accounts) verifyToken(token string) (user string, issued time.Time, isValid bool) {
	raw, err := base64.RawURLEncoding.DecodeString(token)
	if err != nil || len(raw) < tokenHeaderBytes {
		return "", issued, false
	}
	user, issued = string(raw[tokenHeaderBytes:]), time.UnixMilli(int64(binary.BigEndian.Uint64(raw[sha256.Size:])))
	return user, issued, a.Users[user] != nil && hmac.Equal([]byte(token), []byte(a.newToken(user, issued)))
}

func tokenOf(ctx context.Context) string {
	for _, field := range []string{rpctypes.TokenFieldNameGRPC, rpctypes.TokenFieldNameSwagger} {
		if values := metadata.ValueFromIncomingContext(ctx, field); len(values) > 0 {
			return strings.TrimPrefix(values[0], "Bearer ")
		}
	}
	return ""
}

// tokenUses keeps a token alive on this node for as long as it is used here, as etcd does. Some clients never ask for a
// second.
type tokenUses struct {
	mu      sync.Mutex
	last    map[string]time.Time
	sweptAt time.Time
}

// renew reports whether a verified token has been issued or used within ttl.
func (u *tokenUses) renew(token string, issued time.Time, ttl time.Duration) bool {
	u.mu.Lock()
	defer u.mu.Unlock()

	now := time.Now()
	if now.Sub(u.sweptAt) > ttl {
		maps.DeleteFunc(u.last, func(_ string, used time.Time) bool { return now.Sub(used) > ttl })
		u.sweptAt = now
	}

	if now.Sub(issued) > ttl && now.Sub(u.last[token]) > ttl {
		return false
	}
	if u.last == nil {
		u.last = map[string]time.Time{}
	}

	u.last[token] = now
	return true
}
