package envd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"path"
	"strings"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/cluster/session"
)

const (
	// root has the rights of all calls for files, as in E2B. The user of such a call only owns what the call creates.
	root        = "0:0"
	defaultUser = "user"

	maxPasswdBytes = 1 << 20
	maxPasswdLine  = 1 << 10
	userCacheLife  = 5 * time.Second
)

// user is an account of the sandbox.
type user struct {
	name string
	id   string // for session.Command.User
	home string // a directory that exists
}

// resolve makes a path absolute. A relative path begins in the user's home, which is also called "~".
func (u user) resolve(name string) string {
	if name == "~" || strings.HasPrefix(name, "~/") {
		name = "." + name[1:]
	}
	if path.IsAbs(name) {
		return path.Clean(name)
	}
	return path.Join(u.home, name)
}

// findCaller returns the user that a call of the Connect protocol names.
func (c *call) findCaller(ctx context.Context) (user, error) {
	name, _, _ := c.in.BasicAuth()
	return c.findUser(ctx, name)
}

// findUser returns a user of the sandbox. The name "" means the default.
func (c *call) findUser(ctx context.Context, name string) (u user, err error) {
	key := userKey{sandbox: c.ID, name: name}
	if cached, isCached := c.users.load(key); isCached {
		return cached, nil
	}

	err = c.rideOut(ctx, func() error {
		u, err = c.readUser(ctx, name)
		return err
	})
	if err != nil {
		return user{}, err
	}

	c.users.store(key, u)
	return u, nil
}

func (t target) readUser(ctx context.Context, name string) (user, error) {
	var passwd strings.Builder
	err := t.session.ReadFile(ctx, "/etc/passwd", &passwd, session.ReadOptions{User: root, MaxBytes: maxPasswdBytes})

	// Somebody must be able to mend the file.
	isWaived := name == "root" && (errors.Is(err, fs.ErrInvalid) || errors.Is(err, session.ErrLimit))
	if err != nil && !errors.Is(err, fs.ErrNotExist) && !isWaived {
		return user{}, fmt.Errorf("reading the sandbox's users: %w", err)
	}

	u, exists := parseUser(passwd.String(), cmp.Or(name, defaultUser))
	switch {
	case exists:
	case name == "" || name == "root":
		u = user{name: "root", id: root, home: "/root"}
	default:
		return user{}, errorf(http.StatusUnauthorized, "the sandbox's /etc/passwd has no user %.40q", name)
	}

	_, err = t.session.Stat(ctx, u.home, fileOptions(1))
	if errors.Is(err, fs.ErrNotExist) {
		u.home = "/"
		return u, nil
	}

	return u, err
}

func parseUser(passwd, name string) (u user, exists bool) {
	for line := range strings.Lines(passwd) {
		fields := strings.SplitN(line, ":", 7)
		if len(line) <= maxPasswdLine && len(fields) == 7 && fields[0] == name {
			return user{name: name, id: name, home: path.Join("/", fields[5])}, true
		}
	}
	return user{}, false
}

// userCache spares a burst of requests two calls each.
type userCache struct {
	mu      sync.Mutex
	expires time.Time
	users   map[userKey]user
}

type userKey struct{ sandbox, name string }

func (c *userCache) load(key userKey) (u user, isCached bool) {
	c.mu.Lock()
	defer c.mu.Unlock()

	u, isCached = c.users[key]
	return u, isCached && time.Now().Before(c.expires)
}

func (c *userCache) store(key userKey, u user) {
	c.mu.Lock()
	defer c.mu.Unlock()

	if !time.Now().Before(c.expires) {
		c.users = map[userKey]user{}
		c.expires = time.Now().Add(userCacheLife)
	}
	c.users[key] = u
}
