// The function {{name}}. It answers the payload "Ada" with {"hello":"Ada"}.
package main

import "log"

// answer returns the result of an invocation. The payload and the result are JSON values.
func answer(payload any) (any, error) {
	return map[string]any{"hello": payload}, nil
}

func main() {
	log.Fatal(serve(answer))
}
