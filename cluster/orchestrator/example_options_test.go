package orchestrator_test

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/apiserver"
	"github.com/clusterparts/clusterparts/cluster/orchestrator"
)

// A test runs a command line with Run.
func ExampleRun() {
	greet := orchestrator.Command{
		Name:      "greet",
		Arguments: "NAME...",
		Summary:   "say hello",
		Flags: func(flags *flag.FlagSet) any {
			return flags.String("word", "Hello", "the `greeting`")
		},
		Run: func(_ context.Context, call *orchestrator.Call) error {
			word := call.Flags.(*string)
			_, err := fmt.Fprintf(call.Stdout, "%s, %s!\n", *word, strings.Join(call.Args, " and "))
			return err
		},
	}

	options := orchestrator.Options{Name: "arcade", Commands: []orchestrator.Command{greet}}
	args := []string{"greet", "Ann", "Bob", "-word", "Welcome"}

	code := orchestrator.Run(context.Background(), options, args, nil, os.Stdout, os.Stderr)
	fmt.Println("exit code", code)
	// Output:
	// Welcome, Ann and Bob!
	// exit code 0
}

// This command reads a file as the caller, and stores its content in the cluster as the node.
func ExampleCall_AskNode() {
	setMessage := orchestrator.Command{
		Name:      "message set",
		Arguments: "FILE",
		Summary:   "store the message of the day",
		Run: func(ctx context.Context, call *orchestrator.Call) error {
			file, err := os.Open(call.Args[0])
			if err != nil {
				return err
			}
			defer file.Close()

			return call.AskNode(ctx, file, call.Stdout)
		},
		Serve: func(ctx context.Context, call *orchestrator.Call, node *orchestrator.Node) error {
			text, err := io.ReadAll(call.Stdin)
			if err != nil {
				return err
			}

			_, err = node.Store.Put(ctx, "/message", text)
			return err
		},
	}

	orchestrator.Main(orchestrator.Options{Name: "arcade", Commands: []orchestrator.Command{setMessage}})
}

// Configure sees the settings and the node's role. Here servers refuse the writes of some users.
func ExampleSetup() {
	var settings struct {
		ReadOnlyUsers []string `json:"readOnlyUsers"`
	}

	configure := func(setup *orchestrator.Setup) error {
		if setup.Role == cluster.WorkerRole {
			return nil
		}

		setup.API.Admit = func(_ context.Context, admission *apiserver.Admission) error {
			if slices.Contains(settings.ReadOnlyUsers, admission.User.Name) {
				return errors.New("this user may only read")
			}
			return nil
		}

		return nil
	}

	orchestrator.Main(orchestrator.Options{Name: "arcade", Settings: &settings, Configure: configure})
}
