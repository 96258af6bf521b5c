package orchestrator

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"
)

// statusPatience is how long "status" waits for a node that may be stuck.
const statusPatience = 3 * statusTimeout

type statusFlags struct {
	asJSON  bool
	check   bool
	ignored []string
}

func defineStatusFlags(flags *flag.FlagSet) any {
	f := new(statusFlags)
	flags.BoolVar(&f.asJSON, "json", false, "print one JSON object, also if the node does not answer")
	flags.BoolVar(&f.check, "check", false, "fail if there is any problem, such as that no server may fail")
	defineNotEmpty(flags, "ignore", "the `codes` of problems that -check lets pass, with commas", func(codes string) {
		f.ignored = append(f.ignored, strings.Split(codes, ",")...)
	})
	return f
}

func (f *statusFlags) Validate() error {
	if len(f.ignored) > 0 && !f.check {
		return errors.New("-ignore needs -check")
	}
	return nil
}

// runStatus answers in the node's place if a script wants JSON and the node gives none.
func runStatus(ctx context.Context, call *Call) error {
	var answer bytes.Buffer
	err := askForStatus(ctx, call, &answer)

	if err != nil && call.Flags.(*statusFlags).asJSON && !json.Valid(answer.Bytes()) {
		report := newStatusReport()
		report.addProblem(codeNoAnswer, "", call.program.rewordError(err))
		return errors.Join(err, call.program.writeStatusJSON(call.Stdout, report))
	}

	_, writeErr := answer.WriteTo(call.Stdout)
	return errors.Join(err, writeErr)
}

func askForStatus(ctx context.Context, call *Call, answer *bytes.Buffer) error {
	s, err := call.program.loadSettings(call.common)
	if err != nil {
		return err
	}
	call.setSettings(s)

	ctx, cancel := context.WithTimeout(ctx, statusPatience)
	defer cancel()

	err = call.AskNode(ctx, nil, answer)
	if err != nil && errors.Is(ctx.Err(), context.DeadlineExceeded) {
		return fmt.Errorf("the node runs, but has not answered within %d s; check the disk of %s, and the node's log",
			statusPatience/time.Second, s.Dir)
	}

	return err
}

// printStatus fails unless the node is ready, so scripts can wait with it.
func printStatus(ctx context.Context, call *Call, n *Node) error {
	flags := call.Flags.(*statusFlags)
	report := n.gatherStatus(ctx)

	write := n.program.writeStatusText
	if flags.asJSON {
		write = n.program.writeStatusJSON
	}
	if err := write(call.Stdout, report); err != nil {
		return err
	}

	if report.failure != nil || !flags.check {
		return report.failure
	}

	return report.check(flags.ignored)
}

func (p *program) writeStatusJSON(w io.Writer, r *statusReport) error {
	for i := range r.Problems {
		r.Problems[i].Message = p.reword(r.Problems[i].Message)
	}

	encoder := json.NewEncoder(w)
	encoder.SetIndent("", "  ")
	return encoder.Encode(r)
}

func (r *statusReport) check(ignored []string) error {
	var codes []string
	for _, problem := range r.Problems {
		if !slices.Contains(ignored, problem.Code) {
			codes = append(codes, problem.Code)
		}
	}

	if len(codes) == 0 {
		return nil
	}

	slices.Sort(codes)
	return fmt.Errorf("the check has found %q", strings.Join(slices.Compact(codes), ","))
}
