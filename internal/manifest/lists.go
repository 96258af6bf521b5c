package manifest

import (
	"bytes"
	"encoding/json"
	"slices"
	"strings"
)

// A whole cluster comes from kubectl as one List, and parsing that at once takes many times its size in memory. So a
// List is split into its items and an envelope, which is the List without them.

func isList(envelope []byte) bool {
	t, faults := Kind(envelope)
	return faults == nil && strings.HasSuffix(t.Kind, "List")
}

// listObjects is Objects for a document whose items may have been cut out.
func (d document) listObjects() ([]Object, []Fault) {
	objects, faults := Objects(d.text)
	if len(d.items) == 0 {
		return objects, faults
	}
	list, _ := Kind(d.text)
	objects, itemFaults := listItems(list, d.items, 1)
	return objects, append(faults, itemFaults...)
}

// splitJSONList cuts the items out of a valid JSON value, without copying them, if it is a List.
func splitJSONList(d document) document {
	dec := json.NewDecoder(bytes.NewReader(d.text))
	if !bytes.Contains(d.text, []byte(`"items"`)) || !seekItems(dec) {
		return d
	}

	list, start := document{line: d.line}, int(dec.InputOffset())
	end := start
	for item := json.RawMessage(nil); dec.More() && dec.Decode(&item) == nil; {
		end = int(dec.InputOffset())
		list.items = append(list.items, d.text[end-len(item):end])
	}

	list.text = slices.Concat(d.text[:start], d.text[end:])
	if !isList(list.text) {
		return d
	}

	return list
}

// seekItems advances dec into the array "items" of an object, and reports whether there is one.
func seekItems(dec *json.Decoder) bool {
	nextIs := func(want json.Token) bool {
		token, err := dec.Token()
		return err == nil && token == want
	}

	for ok := nextIs(json.Delim('{')); ok && dec.More(); ok = dec.Decode(new(json.RawMessage)) == nil {
		if nextIs("items") {
			return nextIs(json.Delim('['))
		}
	}

	return false
}

// convertYAMLList converts a List in block style to JSON, item by item. ok is false if text must be parsed at once: it
// has another form, a fault, or an alias that leads out of its item.
func convertYAMLList(text []byte, toJSON YAMLConverter) (envelope []byte, items [][]byte, ok bool) {
	const key = "\nitems:\n"
	head, rest, _ := bytes.Cut(text, []byte(key))

	items, tail := cutBlockSequence(rest)
	if len(items) == 0 {
		return nil, nil, false
	}

	envelope, err := toJSON(slices.Concat(head, []byte("\nitems: []\n"), tail))
	// The head alone does not parse if the key is inside a quoted string.
	if _, open := toJSON(head); err != nil || open != nil || !isList(envelope) {
		return nil, nil, false
	}

	for i, item := range items {
		list, err := toJSON(slices.Concat([]byte(key), item))
		items[i] = bytes.TrimSuffix(bytes.TrimPrefix(list, []byte(`{"items":[`)), []byte("]}"))
		if err != nil || !json.Valid(items[i]) {
			return nil, nil, false
		}
	}

	return envelope, items, true
}

// cutBlockSequence returns the entries of the sequence that text begins with, and the text from the next top-level key
// on.
func cutBlockSequence(text []byte) (entries [][]byte, rest []byte) {
	start, end, indent := 0, 0, -1
	for line := range bytes.Lines(text) {
		content := bytes.TrimLeft(line, " ")
		depth := len(line) - len(content)
		switch {
		case len(bytes.TrimSpace(content)) == 0 || content[0] == '#':
		case isDocumentMarker(content, "-") && (indent < 0 || depth == indent):
			entries, start, indent = append(entries, nil), end, depth
		case depth == 0 || indent < 0:
			return entries, text[end:]
		}

		end += len(line)
		if indent >= 0 {
			entries[len(entries)-1] = text[start:end]
		}
	}

	return entries, nil
}
