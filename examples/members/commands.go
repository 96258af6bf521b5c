package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts/membership"
)

const help = `set LABEL=VALUE      set a label on this member
cordon, uncordon     refuse new work, or accept it again
drain                ask for running work to be moved away
publish TOPIC TEXT   gossip a message; members with -topic TOPIC print it
send NAME TOPIC TEXT the same to one member, which confirms it
ask [@NAME,...] TEXT query all members, or the named ones
nearest              list the live members by round-trip time
key add|use|remove KEY   rotate the gossip key: add the new one, use it, remove the old one; the key "plaintext" is no encryption
forget NAME          mark a member that is down as permanently gone
`

// queryTopic is the topic of the ask command.
const queryTopic = "members/ask"

// answerQuery replies to another member's ask command.
func answerQuery(_ context.Context, from string, text []byte) ([]byte, error) {
	return fmt.Appendf(nil, "heard %q of %s", text, from), nil
}

// readCommands executes commands and prints their results, until the input or ctx ends.
func readCommands(ctx context.Context, m *membership.Members, in io.Reader, out *printer) {
	lines := bufio.NewScanner(in)
	for ctx.Err() == nil && lines.Scan() {
		word, rest, _ := strings.Cut(strings.TrimSpace(lines.Text()), " ")
		if word == "" {
			continue
		}

		limit, cancel := context.WithTimeout(ctx, 10*time.Second)
		if err := executeCommand(limit, m, word, strings.TrimSpace(rest), out); err != nil {
			out.printNotice("fault", "", err.Error())
		} else {
			out.printNotice("done", "", word)
		}

		cancel()
	}

	if err := lines.Err(); err != nil {
		out.printNotice("fault", "", "reading commands: "+err.Error())
	}
}

func executeCommand(ctx context.Context, m *membership.Members, word, rest string, out *printer) error {
	first, second, _ := strings.Cut(rest, " ")
	set := func(f func(*membership.Attributes)) error {
		if err := m.Set(f); err != nil {
			return err
		}
		return m.WaitConverged(ctx)
	}

	switch word {
	case "set":
		k, v, ok := strings.Cut(rest, "=")
		if !ok {
			return errors.New("set LABEL=VALUE")
		}
		return set(func(a *membership.Attributes) { a.Labels[k] = v })
	case "cordon", "uncordon", "drain":
		return set(func(a *membership.Attributes) { a.Cordoned, a.Draining = word != "uncordon", word == "drain" })
	case "publish":
		return m.Publish(first, []byte(second))
	case "send":
		topic, text, _ := strings.Cut(second, " ")
		return m.Send(ctx, first, topic, []byte(text))
	case "ask":
		askMembers(ctx, m, rest, out)
		return nil
	case "key":
		return changeKey(ctx, m, first, strings.TrimSpace(second))
	case "nearest":
		printNearest(m, out)
		return nil
	case "forget":
		return m.Forget(ctx, rest)
	case "help":
		out.printNotice("commands", "", "\n"+help)
		return nil
	}

	return fmt.Errorf("no command %q; there are:\n%s", word, help)
}

// askMembers queries all members, or the members that text names first as @NAME,... It prints each reply.
func askMembers(ctx context.Context, m *membership.Members, text string, out *printer) {
	replies := m.Query(ctx, queryTopic, []byte(text))
	if addressed, ok := strings.CutPrefix(text, "@"); ok {
		names, question, _ := strings.Cut(addressed, " ")
		replies = m.QueryMembers(ctx, strings.Split(names, ","), queryTopic, []byte(question))
	}

	for r, err := range replies {
		if err != nil {
			out.printNotice("silent", r.From, err.Error())
		} else {
			out.printNotice("answer", r.From, string(r.Data))
		}
	}
}

// changeKey does one step of a rotation of the gossip key.
func changeKey(ctx context.Context, m *membership.Members, step, encodedKey string) error {
	var change func(context.Context, []byte) error
	switch step {
	case "add":
		change = m.AddKey
	case "use":
		change = m.UseKey
	case "remove":
		change = m.RemoveKey
	default:
		return errors.New("key add|use|remove KEY")
	}

	key, err := parseGossipKey(encodedKey)
	if err != nil {
		return fmt.Errorf("key: %w", err)
	}

	return change(ctx, key)
}

func printNearest(m *membership.Members, out *printer) {
	for _, member := range m.Nearest(-1) {
		if rtt, ok := m.RTT(member.Name); ok {
			out.printNotice("near", member.Name, rtt.Round(10*time.Microsecond).String())
		} else {
			out.printNotice("near", member.Name, "not known yet")
		}
	}
}

// printPublished prints the messages published on a topic.
func printPublished(ctx context.Context, m *membership.Members, topic string, out *printer) {
	for msg, err := range m.Subscribe(ctx, topic) {
		if err != nil {
			return
		}
		out.printNotice("message", msg.From, string(msg.Data))
	}
}
