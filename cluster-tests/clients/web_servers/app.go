// The application of compare.py, for Go's net/http.
package main

import (
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"io"
	"log"
	"net/http"
	"os"
	"strconv"
	"time"
)

func number(r *http.Request, name string) int {
	value, _ := strconv.Atoi(r.URL.Query().Get(name))
	return value
}

func main() {
	http.HandleFunc("/pid", func(w http.ResponseWriter, r *http.Request) { fmt.Fprint(w, os.Getpid()) })
	http.HandleFunc("/digest", func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		fmt.Fprintf(w, "%s %x", r.Method, sha256.Sum256(body))
	})
	http.HandleFunc("/json", func(w http.ResponseWriter, r *http.Request) {
		var value map[string]any
		if err := json.NewDecoder(r.Body).Decode(&value); err != nil {
			http.Error(w, err.Error(), http.StatusBadRequest)
			return
		}
		fmt.Fprint(w, len(value))
	})
	http.HandleFunc("/query", func(w http.ResponseWriter, r *http.Request) { fmt.Fprint(w, r.URL.Query().Get("q")) })
	http.HandleFunc("/header", func(w http.ResponseWriter, r *http.Request) { fmt.Fprint(w, r.Header.Get(r.URL.Query().Get("name"))) })
	http.HandleFunc("/status", func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Location", "/pid")
		w.WriteHeader(number(r, "code"))
	})
	http.HandleFunc("/raise", func(http.ResponseWriter, *http.Request) { panic("on purpose") })
	http.HandleFunc("/file", func(w http.ResponseWriter, r *http.Request) { http.ServeFile(w, r, os.Getenv("FILE")) })
	http.HandleFunc("/slow", func(w http.ResponseWriter, r *http.Request) {
		time.Sleep(300 * time.Millisecond)
		fmt.Fprint(w, "late")
	})
	http.HandleFunc("/stream", func(w http.ResponseWriter, r *http.Request) {
		for sent := 0; sent < number(r, "count") && r.Context().Err() == nil; sent++ {
			fmt.Fprintln(w, "piece")
			w.(http.Flusher).Flush()
			time.Sleep(20 * time.Millisecond)
		}
		if number(r, "cut") > 0 {
			panic("on purpose")
		}
	})
	server := http.Server{Addr: "127.0.0.1:" + os.Getenv("PORT"), IdleTimeout: time.Second}
	log.Fatal(server.ListenAndServe())
}
