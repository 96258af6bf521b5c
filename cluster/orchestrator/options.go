package orchestrator

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"regexp"
	"slices"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/apiserver"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/validation"
)

// Options are what a program adds to the orchestrator. The zero value is the command "orchestrator". All servers of a
// cluster should run the same program.
type Options struct {
	// Name is the name under which the program is installed: 1 to 32 lower-case letters, digits and hyphens, with a
	// letter first. Usage texts, messages and the systemd unit use the name. A program "my-name" has its node's
	// directory in /var/lib/my-name and its settings in /etc/my-name.yaml, and reads the environment variables
	// MY_NAME_CONFIG and MY_NAME_TOKEN. Default "orchestrator". Only a program with that name has the command "demo".
	Name string

	// Settings is a pointer to a struct, which receives the section "custom" of the settings file. The section is
	// decoded by the rules of encoding/json, but names are case-sensitive, and an unknown or repeated field is an
	// error. A field that the file omits keeps its value, which is therefore the default. If the pointer has a method
	// "Validate() error", that method is called next, even if there is no file. The settings are read for each command
	// but "version". A running node keeps the settings that it started with. Default: the section is not allowed.
	Settings any

	// Commands are the program's own commands, which take precedence over the built-in commands. So a later release
	// cannot change the meaning of a command line that names one of the program's commands. The word "builtin" before a
	// name selects the built-in command. Default: none.
	Commands []Command

	// Controllers run on the server that leads, like cluster.Config.Controllers. Default: none.
	Controllers []workload.Controller

	// Kinds returns the tables that Kubernetes' API serves as kinds: see apiserver.KindOf. Each server calls Kinds
	// once, when its node has opened but may not have joined the cluster, so Kinds must not wait for the cluster.
	// Default: none.
	Kinds func(*cluster.Node) []apiserver.Kind

	// Addons are opened on each node, after the built-in addons. An addon with the name of a built-in addon replaces
	// the built-in one. Add an addon that depends on the settings or the role in Configure. Default: none.
	Addons []cluster.Addon

	// Configure may change the configuration of the node. The commands "up" and "join" call Configure once, after they
	// have filled Settings and before they open or write anything. An error of Configure ends the command.
	// Default: nothing is changed.
	Configure func(*Setup) error

	// CheckRestart returns why the program would fail after a restart, such as a certificate file that Serve reads and
	// that is gone. An error gives the node the warning RestartWouldFail. A node that has been ready calls CheckRestart
	// once a minute and for each "status", never concurrently. settings is a new value of the type of Settings, or nil,
	// with only what the settings file has at that time. Default: only the built-in settings and files are checked.
	CheckRestart func(node *Node, settings any) error

	// Serve is the program's own service, such as an HTTP API. Each node, also a worker, calls Serve once it is ready.
	// When the node is to stop, ctx ends, and the node keeps working until Serve has returned. A node that is opened
	// again, as after a change of its address, calls Serve again. If Serve returns nil, the node runs on. A panic, or
	// an error other than that of ctx, stops the node and fails the command. Default: none.
	Serve func(ctx context.Context, node *Node) error
}

// Setup is the configuration of a node that is about to open, for Options.Configure.
type Setup struct {
	// Role is cluster.ServerRole or cluster.WorkerRole. Changing Role has no effect.
	Role state.Role

	// Cluster has the values from the settings file, and the Controllers and Addons of the Options. The built-in addons
	// are added later. Tune is nil; a function that you set there runs after the orchestrator's own tuning. Logger is
	// also the logger of the built-in addons. Changing Name, Dir, Cluster, Join, Token or TLS is an error, since the
	// built-in commands rely on these fields.
	Cluster cluster.Config

	// API has the values from the settings file, and is ignored on a worker. Node and the result of Options.Kinds are
	// added later. The setting api.auditLog replaces Audit.
	API apiserver.Config
}

const defaultName = "orchestrator"

var programName = regexp.MustCompile(`^[a-z][a-z0-9-]{0,31}$`)

// validate leaves the addons to cluster.Open, since Configure can still change them.
func (o *Options) validate() error {
	errs := validation.FieldErrors{Object: "orchestrator.Options"}
	if o.Name != "" && !programName.MatchString(o.Name) {
		errs.Addf("Name", "is %.40q; must be 1 to 32 lower-case letters, digits and hyphens, a letter first", o.Name)
	}

	if o.Settings != nil && !isPointerToStruct(o.Settings) {
		errs.Addf("Settings", "is a %T; must be a pointer to a struct, and not nil", o.Settings)
	}

	for i, command := range o.Commands {
		path := fmt.Sprintf("Commands[%d].", i)
		command.validate(&errs, path)

		hasSameName := func(other Command) bool { return other.Name == command.Name }
		if slices.ContainsFunc(o.Commands[:i], hasSameName) {
			errs.Addf(path+"Name", "is %q again; must be unique", command.Name)
		}
	}

	return errors.Join(errs.Err(), workload.ValidateControllers(o.Controllers))
}

func isPointerToStruct(v any) bool {
	pointer := reflect.ValueOf(v)
	return pointer.Kind() == reflect.Pointer && pointer.Elem().Kind() == reflect.Struct
}

// validateValue calls the method Validate of a program's settings or flags, if they have one.
func validateValue(v any) error {
	validator, ok := v.(interface{ Validate() error })
	if !ok {
		return nil
	}
	return validator.Validate()
}
