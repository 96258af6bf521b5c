// Hello writes a temporary file, and prints the file that it is given.
package main

import "os"

func main() {
	text, err := os.ReadFile(os.Args[1])
	if err == nil {
		err = os.WriteFile("/tmp/copy", text, 0o600)
	}
	if err != nil {
		panic(err)
	}
	os.Stdout.Write(text)
}
