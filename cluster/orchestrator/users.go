package orchestrator

import (
	"context"
	"errors"
	"flag"
	"time"

	"github.com/clusterparts/clusterparts/cluster/apiserver"
)

func administrator() apiserver.User {
	return apiserver.User{Name: "admin", Groups: []string{"system:masters"}}
}

// loginFlags are those of "token login" and "kubeconfig".
type loginFlags struct {
	name   string
	groups []string
	ttl    time.Duration
}

func defineLoginFlags(flags *flag.FlagSet) any {
	f := new(loginFlags)
	defineTTL(flags, &f.ttl)
	defineNotEmpty(flags, "user", "the user's `name`, for roles (default: an administrator)", func(name string) {
		f.name = name
	})
	defineNotEmpty(flags, "group", "a `group` of that user; may be repeated", func(group string) {
		f.groups = append(f.groups, group)
	})

	return f
}

func (f *loginFlags) Validate() error {
	if err := checkTTL(f.ttl); err != nil {
		return err
	}
	if f.name == "" && len(f.groups) > 0 {
		return errors.New("-group needs -user")
	}

	return nil
}

func (f *loginFlags) user() apiserver.User {
	if f.name == "" {
		return administrator()
	}
	return apiserver.User{Name: f.name, Groups: f.groups}
}

func printKubeconfig(ctx context.Context, call *Call, n *Node) error {
	flags := call.Flags.(*loginFlags)
	text, err := n.API.Kubeconfig(ctx, flags.user(), flags.ttl)
	if err != nil {
		return err
	}

	return call.printf("%s", text)
}

func createLogin(ctx context.Context, call *Call, n *Node) error {
	flags := call.Flags.(*loginFlags)
	token, err := n.API.Token(ctx, flags.user(), flags.ttl)
	if err != nil {
		return err
	}

	return call.printf("%s\n", token)
}

func revokeUser(ctx context.Context, call *Call, n *Node) error {
	return n.API.Revoke(ctx, call.Args[0])
}
