package main

import (
	"encoding/base64"
	"encoding/hex"
	"errors"
	"fmt"
	"strings"

	"github.com/clusterparts/clusterparts/examples/internal/cli"
	"github.com/clusterparts/clusterparts/internal/pasted"
	"github.com/clusterparts/clusterparts/membership"
)

// readKeyFile reads keys that are separated by white space. A comment starts with #.
func readKeyFile(file string) ([][]byte, error) {
	text, err := cli.ReadText(file)
	if err != nil {
		return nil, err
	}

	var keys [][]byte
	for i, line := range strings.Split(string(text), "\n") {
		line, _, _ = strings.Cut(line, "#")
		for word := range strings.FieldsSeq(line) {
			if cause := pasted.Describe(word); cause != "" {
				return nil, fmt.Errorf("line %d: %s", i+1, cause)
			}

			key, err := parseGossipKey(word)
			if err != nil {
				return nil, fmt.Errorf("line %d: key %d: %w", i+1, len(keys)+1, err)
			}
			keys = append(keys, key)
		}
	}

	if keys == nil {
		return nil, errors.New("no keys in it") // an accidentally empty file must not turn encryption off
	}

	return keys, nil
}

// parseGossipKey reads hex, base64 as serf and Consul write it, or "plaintext". Its errors do not quote the secret.
func parseGossipKey(word string) ([]byte, error) {
	if word == "plaintext" {
		return membership.Plaintext(), nil
	}

	key, err := hex.DecodeString(word)
	// 32 hex digits with a typo are valid base64, but real base64 has letters of both cases.
	if err != nil && word != strings.ToLower(word) && word != strings.ToUpper(word) {
		key, err = base64.StdEncoding.DecodeString(word)
	}
	if err != nil {
		return nil, errors.New("neither hex, base64 nor the word plaintext")
	}

	if n := len(key); n != 16 && n != 24 && n != 32 {
		return nil, fmt.Errorf("%d bytes, must be 16, 24 or 32, on one line", n)
	}

	return key, nil
}
