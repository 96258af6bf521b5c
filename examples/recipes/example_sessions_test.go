package recipes_test

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"time"

	"github.com/clusterparts/clusterparts/raftstore"
)

const sessionTTL = 30 * time.Minute

// sessionKey hashes the token, so that nobody can log in with what a backup contains.
func sessionKey(token string) string {
	return fmt.Sprintf("sessions/%x", sha256.Sum256([]byte(token)))
}

// logIn returns the token for the user's cookie.
func logIn(ctx context.Context, store *raftstore.Store, user string) (token string, err error) {
	token = rand.Text()
	_, err = store.Put(ctx, sessionKey(token), []byte(user), raftstore.TTL(sessionTTL))
	return token, err
}

// authenticate extends the session and returns its user, or ErrNotFound.
func authenticate(ctx context.Context, store *raftstore.Store, token string) (user string, err error) {
	session, err := store.Get(ctx, sessionKey(token))
	if err != nil {
		return "", err
	}

	// Write only once a minute. Unlike Put, Touch cannot undo a concurrent logout.
	if time.Until(session.Expires) < sessionTTL-time.Minute {
		// The session is valid even if it cannot be extended, as in a full store.
		_, err := store.Touch(ctx, session.Key, raftstore.TTL(sessionTTL))
		if errors.Is(err, raftstore.ErrNotFound) {
			return "", err
		}
	}
	return string(session.Value), nil
}

func logOut(ctx context.Context, store *raftstore.Store, token string) error {
	_, err := store.Delete(ctx, sessionKey(token))
	return err
}

// A session is valid on every replica until its user logs out, or is idle for too long.
func Example_sessions() {
	ctx := context.Background()
	store, stop := openStore(raftstore.Config{})
	defer stop()

	token := must(logIn(ctx, store, "ada"))
	fmt.Println("hello,", must(authenticate(ctx, store, token)))

	check(logOut(ctx, store, token))
	_, err := authenticate(ctx, store, token)
	fmt.Println("logged out:", errors.Is(err, raftstore.ErrNotFound))
	// Output:
	// hello, ada
	// logged out: true
}
