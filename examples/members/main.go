// Members joins a gossip cluster, lists its members as they change, and shuts down gracefully.
//
//	go run ./examples/members -name n1 -listen 127.0.0.1:7946
//	go run ./examples/members -name n2 -seed 127.0.0.1:7946 -label zone=a
package main

import (
	"bufio"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"log/slog"
	"net/netip"
	"os"
	"os/signal"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/examples/internal/cli"
	"github.com/clusterparts/clusterparts/membership"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	code := runMember(ctx, os.Args[1:], os.Stdout, os.Stderr)
	stop()
	os.Exit(code)
}

type options struct {
	config      membership.Config
	json        bool
	leave       bool
	interactive bool
	topics      []string
	wait        int
	limit       time.Duration
}

func runMember(ctx context.Context, args []string, stdout, stderr io.Writer) int {
	return cli.Tool{Name: "members", Dispatch: joinAndPrint}.Run(ctx, args, os.Stdin, stdout, stderr)
}

func joinAndPrint(ctx context.Context, args []string, stdin io.Reader, stdout, stderr io.Writer) int {
	opt, err := parseMemberFlags(args, stderr)
	switch {
	case errors.Is(err, flag.ErrHelp):
		return 0
	case err != nil:
		fmt.Fprintln(stderr, "members:", err)
		return 2
	}

	members, err := membership.Open(opt.config)
	if err != nil {
		fmt.Fprintln(stderr, "members:", withCredentialFlags(err))
		return 1
	}

	out := printer{w: bufio.NewWriter(stdout), json: opt.json, self: opt.config.Name, joinError: members.JoinError}
	if !opt.json && !opt.interactive && cli.IsTerminal(stdout) { // redrawing would overwrite typed commands
		out.table = &table{members: map[string]membership.Member{}}
	}

	members.Answer(queryTopic, answerQuery)
	if opt.interactive {
		go readCommands(ctx, members, stdin, &out) // a read of stdin cannot be cancelled, so this ends with the process
	}

	for _, t := range opt.topics {
		go printPublished(ctx, members, t, &out) // ends with the member
	}

	running, stop := context.WithCancel(ctx)
	var wg sync.WaitGroup
	if opt.config.Logger == nil && (opt.wait == 0 || opt.limit == 0) { // otherwise the log or the final error says it
		wg.Go(func() { printTroubles(running, members, &out) })
	}

	err = printChanges(ctx, members, opt, &out)
	stop()
	wg.Wait()

	bye, cancel := context.WithTimeout(context.WithoutCancel(ctx), 5*time.Second)
	defer cancel()

	if opt.leave {
		err = errors.Join(err, members.Leave(bye))
	} else {
		err = errors.Join(err, members.Shutdown(bye))
	}

	if err != nil {
		fmt.Fprintln(stderr, "members:", err)
		return 1
	}

	return 0
}

// withCredentialFlags names the flags in an error about missing credentials.
func withCredentialFlags(err error) error {
	if field, ok := errors.AsType[*clusterparts.FieldError](err); ok && field.Path == "TLS" {
		return fmt.Errorf("%w (the flags are -secret-file, -keys and -insecure)", err)
	}
	return err
}

func parseMemberFlags(args []string, stderr io.Writer) (options, error) {
	opt := options{config: membership.Config{Attributes: membership.Attributes{Labels: clusterparts.Labels{}}}}
	c := &opt.config
	f := flag.NewFlagSet("members", flag.ContinueOnError)
	f.SetOutput(stderr)

	declareConfigFlags(f, c)
	secretFile := f.String("secret-file", "",
		"`file` with a secret that all members share, in place of -keys; a replaced file is reloaded")
	f.BoolVar(&opt.interactive, "i", false, "take commands from standard input: help lists them")
	f.Func("topic", "print what is published under this `topic`; may be given several times", func(s string) error {
		opt.topics = append(opt.topics, s)
		return nil
	})

	cli.OutputFlag(f, &opt.json, "one object per line")
	f.BoolVar(&opt.leave, "leave", false, "on exit, leave permanently instead of announcing a temporary stop")
	f.IntVar(&opt.wait, "wait", 0, "exit when this many `members` are up, instead of at an interrupt")
	f.DurationVar(&opt.limit, "limit", 0, "end after this `time`; with -wait that is a failure (default: never)")
	verbose := f.Bool("v", false, "log to standard error")

	f.Usage = func() {
		fmt.Fprint(f.Output(),
			"usage: members [flags]\n\nJoins a cluster by gossip, shows its members, and shuts down when interrupted. On a terminal it keeps a table\nup to date; elsewhere, and with -i, it prints a line for each change.\n\n")
		f.PrintDefaults()
	}

	if err := cli.Parse(f, args); err != nil {
		return opt, err
	}

	if f.NArg() > 0 {
		return opt, fmt.Errorf("unexpected %q; see -h", f.Arg(0))
	}
	if *verbose {
		c.Logger = slog.New(slog.NewTextHandler(stderr, nil))
	}

	if c.Name == "" {
		host, err := os.Hostname()
		if err != nil {
			return opt, fmt.Errorf("no -name, and no host name: %w", err)
		}
		c.Name = strings.ToLower(host)
	}

	if *secretFile != "" {
		secured, err := membership.LoadSecret(c.Name, *secretFile, c.Logger)
		if err != nil {
			return opt, err
		}
		c.TLS = secured
	}

	return opt, nil
}

// declareConfigFlags declares the flags that configure the member itself.
func declareConfigFlags(f *flag.FlagSet, c *membership.Config) {
	f.StringVar(&c.Name, "name", "", "the member's `name`, unique in the cluster (default: the host's)")
	f.StringVar(&c.Cluster, "cluster", "demo", "`name` of the cluster; others are refused")
	f.StringVar(&c.Listen, "listen", "127.0.0.1:0", "UDP and TCP `address` to listen on; port 0: any")
	f.TextVar(&c.Advertise, "advertise", netip.AddrPort{},
		"`address` at which other members reach this one (default: -listen's)")

	f.Func("seed", "`address` of a member to join, or a list with commas or spaces; may be given several times",
		func(s string) error {
			seeds := strings.FieldsFunc(s, func(r rune) bool { return strings.ContainsRune(", \t\r\n\ufeff", r) })
			if len(seeds) == 0 {
				return errors.New("no address") // an empty variable must not start a second cluster
			}
			c.Seeds = append(c.Seeds, seeds...)
			return nil
		})

	f.StringVar(&c.Dir, "dir", "", "`folder` in which to remember members, so that a restart needs no seeds")
	f.Func("keys",
		"`file` with a key per line (16, 24 or 32 bytes in hex or base64, or the word plaintext); the first encrypts (default: no encryption)",
		func(s string) (err error) {
			c.Keys, err = readKeyFile(s)
			return err
		})

	f.BoolVar(&c.Insecure, "insecure", false,
		"accept plain text beyond loopback, so that anybody who reaches the port can join")

	f.Func("label", "`key=value` label of this member; may be given several times", func(s string) error {
		k, v, _ := strings.Cut(s, "=")
		c.Attributes.Labels[k] = v
		return nil
	})

	presets := map[string]membership.Preset{"lan": membership.LAN, "wan": membership.WAN, "local": membership.Local}
	f.Func("preset", "`timings`: lan (default), wan, or local for processes of one machine", func(s string) error {
		preset, ok := presets[s]
		if !ok {
			return errors.New("must be lan, wan or local")
		}
		c.Preset = preset
		return nil
	})

	f.BoolVar(&c.Attributes.Cordoned, "cordoned", false, "ask for no new work")
}

// printTroubles prints, once each, what keeps the member from taking part and needs an operator.
func printTroubles(ctx context.Context, members *membership.Members, out *printer) {
	tick := time.NewTicker(250 * time.Millisecond)
	defer tick.Stop()

	printed := map[error]bool{}
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}

		err := members.JoinError()
		if members.Stats().UDPBlocked {
			err = errUDPBlocked
		}

		for _, kind := range []error{
			errUDPBlocked, membership.ErrOtherCluster, membership.ErrKey, membership.ErrEncryption,
			membership.ErrNoIdentity, membership.ErrCertificate,
		} {
			if errors.Is(err, kind) && !printed[kind] {
				printed[kind] = true
				out.printNotice("warning", "", err.Error())
			}
		}
	}
}

var errUDPBlocked = errors.New("TCP reaches other members but UDP does not; check the firewall")

// printChanges prints changes until ctx or the limit ends, or enough members are up.
func printChanges(ctx context.Context, members *membership.Members, opt options, out *printer) error {
	if opt.limit > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, opt.limit)
		defer cancel()
	}

	synced, up := false, map[string]bool{}
	for ev, err := range members.Watch(ctx) {
		switch {
		case errors.Is(err, context.DeadlineExceeded) && opt.wait > 0:
			return errors.Join(fmt.Errorf("after %v, %d of %d members are up", opt.limit, len(up), opt.wait),
				members.JoinError())
		case err != nil && ctx.Err() != nil:
			return nil
		case err != nil:
			return err
		}

		switch ev.Op {
		case clusterparts.Put:
			delete(up, ev.Key)
			if ev.Value.State.Up() {
				up[ev.Key] = true
			}
		case clusterparts.Delete:
			delete(up, ev.Key)
		case clusterparts.Synced:
			synced = true
		}

		if err := out.printMemberEvent(ev, len(up)); err != nil {
			return err
		}

		if opt.wait > 0 && synced && len(up) >= opt.wait {
			return nil
		}
	}

	return nil
}
