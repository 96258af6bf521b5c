package page

import (
	"maps"
	"slices"
	"strconv"
	"strings"
	"unicode"
)

// A filter finds the words that a row shows, except for ages and measurements. It looks at nothing else, so that it
// reveals nothing else.

const notReady = "Not ready" // as the page spells podNotReady

// statePhrases are the states that the page spells in several words.
var statePhrases = []string{notReady, problemCrashLoop, problemMemory, problemImage, problemStart}

// splitFilter returns the words of a filter in lower case. Each of the statePhrases counts as one word, with or without
// quotes.
func splitFilter(filter string) (words []string) {
	fields := strings.Fields(strings.ToLower(filter))
	for len(fields) > 0 {
		word, length := fields[0], 1
		for _, phrase := range statePhrases {
			n := min(strings.Count(phrase, " ")+1, len(fields))
			joined := strings.ReplaceAll(strings.Join(fields[:n], " "), `"`, "")
			if strings.EqualFold(strings.TrimPrefix(joined, "state="), phrase) {
				word, length = joined, n
			}
		}

		words, fields = append(words, word), fields[length:]
	}

	return words
}

// matchesPod is called for each pod, so it allocates only for one that has an explanation.
func (c *census) matchesPod(p *listedPod, word string) bool {
	switch field, value, _ := strings.Cut(word, "="); {
	case field == word:
	case field == "node":
		return strings.EqualFold(p.node, value)
	case field == "set":
		return isNameOfSet(value, p.set)
	case field == "state":
		names := p.stateNames()
		return value != "" && slices.ContainsFunc(names[:], func(name string) bool {
			return strings.EqualFold(name, value)
		})
	}

	switch {
	case containsFold(p.key, word), containsFold(p.node, word), containsFold(p.set, word):
		return true
	case word == "ready": // "Not ready" has this word too, and so have the messages that say why
		return p.state == podReady
	}

	return p.showsWord(word) || containsFold(c.snapshot.explainPod(c.query, p), word)
}

// isNameOfSet lets a name leave out the kind, or the kind and the namespace.
func isNameOfSet(name, set string) bool {
	cut := len(set) - len(name)
	return cut >= 0 && strings.EqualFold(set[cut:], name) && (cut == 0 || set[cut-1] == '/')
}

// stateNames returns the state as state.json and the page spell it, and the problem or "".
func (p *listedPod) stateNames() [3]string {
	if p.state != podNotReady {
		return [3]string{p.state.String()}
	}
	_, problem := p.findProblem()
	return [3]string{p.state.String(), notReady, problem}
}

// showsWord searches a pod's row, except for its names and its explanation.
func (p *listedPod) showsWord(word string) bool {
	has := func(text string) bool { return containsFold(text[:min(len(text), maxShownBytes)], word) }
	status, states := &p.pod.Status, p.stateNames()
	unenforced := status.Unenforced[:min(len(status.Unenforced), maxShownDetails)]

	switch {
	case slices.ContainsFunc(states[:], has), has(p.message()),
		status.Taken != nil && has("taken"),
		p.pod.Protected && has("protected"),
		!p.pod.Expires.IsZero() && has("expires in"),
		status.Restarts > 0 && (has("restarts") || word == strconv.Itoa(status.Restarts)),
		len(unenforced) > 0 && (has("not enforced:") || slices.ContainsFunc(unenforced, has)):
		return true
	}

	var buffer [len("ffff:ffff:ffff:ffff:ffff:ffff:255.255.255.255")]byte
	for _, addr := range status.Addrs {
		if hasText(addr.AppendTo(buffer[:0]), word) {
			return true
		}
	}

	return false
}

// matchesNode reports whether a node's card has all the words.
func (s *snapshot) matchesNode(q query, whole *pageNode, words []string) bool {
	if len(words) == 0 {
		return true
	}

	node := whole.visibleTo(q)
	texts := slices.Concat([]string{node.Name, string(node.State), node.Addr, node.Zone, node.Message},
		node.Conditions, node.Warnings, node.Taints, slices.Collect(maps.Keys(node.offered)))
	add := func(isShown bool, text string) {
		if isShown {
			texts = append(texts, text)
		}
	}

	add(node.Name == s.Node, "this node")
	add(node.Name == s.common.Leader && q.mayListAll(anyResource), "controllers")
	add(node.State == "" && node.Gossip == "", "not joined")
	add(node.Worker, "worker")
	add(node.Store != "", "store "+node.Store)
	add(node.Gossip != "", "gossip "+node.Gossip)
	add(node.Draining, "draining")
	add(node.Cordoned, "cordoned")
	add(node.Braked, "eviction delayed")

	card := strings.Join(texts, "\n")
	return !slices.ContainsFunc(words, func(word string) bool { return !containsFold(card, word) })
}

// containsFold is strings.Contains for a word in lower case, and a text in any.
func containsFold(text, word string) bool {
	if strings.Contains(text, word) {
		return true
	}
	if !strings.ContainsFunc(text, unicode.IsUpper) {
		return false
	}

	for i := 0; i+len(word) <= len(text); i++ {
		if strings.EqualFold(text[i:i+len(word)], word) {
			return true
		}
	}

	return false
}

// hasText is bytes.Contains without the copy of a conversion.
func hasText(data []byte, text string) bool {
	for i := 0; i+len(text) <= len(data); i++ {
		if string(data[i:i+len(text)]) == text {
			return true
		}
	}
	return false
}
