package registry

import (
	"cmp"
	"crypto/sha256"
	"crypto/subtle"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts/cluster/container/image"
	"github.com/clusterparts/clusterparts/internal/validation"
)

// Config configures a [Registry]. Only Dir is required.
type Config struct {
	// Dir has this node's copies of the pushed images. Dir must be missing, empty or made by a registry.
	Dir string

	// Images is the store that this node's pods use. The store can then pull from [Host], and shares layers with the
	// other nodes' stores. Close the store after the node. Default: none; the node only keeps and serves the pushed
	// images.
	Images *image.Store

	// Users may use [Registry.ServeHTTP] of this node, for all repositories. Default: nobody may.
	Users []User

	// MaxBlobBytes limits a blob that is pushed to this node. Default: 16 GiB; at most 1 PiB.
	MaxBlobBytes int64

	// CollectAfter is how long a blob that no manifest names, or an upload that does not go on, is kept. CollectAfter
	// must be longer than a push takes. Default: 1 hour; at least 1 second.
	CollectAfter time.Duration

	// KeepUnused is how long an image stays that has neither a tag nor a user: see Image.UsedBy. The time starts again
	// when the server that collects restarts. Such images go earlier, the oldest first, while a disk that has them
	// has less than 15% and less than 10 GiB free, or has no room for a push: see Registry.MakeRoom. Give all servers
	// the same value. Default: images are not collected; at least 1 second.
	KeepUnused time.Duration

	// MaxReplaced limits the unused images that a tag leaves behind. A push to a tag through this node removes at
	// once all but the MaxReplaced newest unused images that have had the tag. The push spares the images that a client
	// has pushed over HTTP within CollectAfter. Default: no limit; not negative.
	MaxReplaced int

	// Logger receives messages about failed requests and repairs. Nil discards.
	Logger *slog.Logger
}

// stored: v0.3.0. KeepUnused and MaxReplaced spare the images that were stored by that release; they stay until
// Registry.Prune.

// A User logs in with HTTP's basic authentication. Printed or logged, it shows only its name.
type User struct {
	Name     string // required, without a colon
	Password string // required
	ReadOnly bool   // may pull, but neither push nor delete
}

// String returns the name.
func (u User) String() string { return u.Name }

// GoString is String, for the verb %#v.
func (u User) GoString() string { return u.Name }

// MarshalText is String, for logs in JSON.
func (u User) MarshalText() ([]byte, error) { return []byte(u.Name), nil }

func (c Config) check() (Config, error) {
	errs := validation.FieldErrors{Object: "registry.Config"}
	c.MaxBlobBytes, c.CollectAfter = cmp.Or(c.MaxBlobBytes, 16<<30), cmp.Or(c.CollectAfter, time.Hour)

	c.Logger, c.Users = cmp.Or(c.Logger, slog.New(slog.DiscardHandler)), slices.Clone(c.Users)
	if c.Dir == "" {
		errs.Add("Dir", "is required")
	}
	errs.MakeAbsolute("Dir", &c.Dir)

	if c.MaxBlobBytes < 0 || c.MaxBlobBytes > 1<<50 {
		errs.Add("MaxBlobBytes", "must be 0 to 2^50")
	}
	if c.CollectAfter < time.Second {
		errs.Add("CollectAfter", "must be at least 1 s")
	}

	if c.KeepUnused != 0 && c.KeepUnused < time.Second {
		errs.Add("KeepUnused", "must be at least 1 s")
	}
	if c.MaxReplaced < 0 {
		errs.Add("MaxReplaced", "must not be negative")
	}

	for i, u := range c.Users {
		if u.Name == "" || strings.Contains(u.Name, ":") {
			errs.Add(fmt.Sprintf("Users[%d].Name", i), "is required, and must have no colon")
		}
		if u.Password == "" {
			errs.Add(fmt.Sprintf("Users[%d].Password", i), "is required")
		}
	}

	return c, errs.Err()
}

// findUser compares hashes, so that its time tells nothing of a password, not even the length.
func (c *Config) findUser(name, password string) (user User, isKnown bool) {
	given := sha256.Sum256([]byte(name + ":" + password))
	for _, u := range c.Users {
		wanted := sha256.Sum256([]byte(u.Name + ":" + u.Password))
		if subtle.ConstantTimeCompare(given[:], wanted[:]) == 1 {
			user, isKnown = u, true
		}
	}
	return user, isKnown
}
