package main

import (
	"encoding/json"
	"fmt"
	"log"
	"net"
	"net/http"
	"os"
	"runtime/debug"
)

// function returns the result of an invocation.
type function func(payload any) (any, error)

// serve listens on $HOST:$PORT and calls the function for each POST /.
func serve(function function) error {
	port := os.Getenv("PORT")
	if port == "" {
		port = "8080"
	}
	http.Handle("POST /", function)
	return http.ListenAndServe(net.JoinHostPort(os.Getenv("HOST"), port), nil)
}

// ServeHTTP responds to an invocation. Every status except 2xx means that the invocation failed.
func (function function) ServeHTTP(writer http.ResponseWriter, request *http.Request) {
	var payload any
	if err := json.NewDecoder(request.Body).Decode(&payload); err != nil {
		fail(writer, http.StatusBadRequest, "the payload is not JSON: "+err.Error())
		return
	}
	result, err := function.call(payload)
	if err != nil {
		fail(writer, http.StatusInternalServerError, err.Error())
		return
	}
	reply(writer, http.StatusOK, result)
}

// call returns the result as JSON. Errors and panics go to standard error, which is the function's log.
func (function function) call(payload any) (result []byte, err error) {
	defer func() {
		if value := recover(); value != nil {
			err = fmt.Errorf("panic: %v", value)
			log.Printf("%v\n%s", err, debug.Stack())
		}
	}()
	value, err := function(payload)
	if err == nil {
		result, err = json.Marshal(value)
	}
	if err != nil {
		log.Printf("error: %v", err)
	}
	return result, err
}

func fail(writer http.ResponseWriter, status int, message string) {
	// Strings always have a JSON form.
	body, _ := json.Marshal(map[string]string{"error": message})
	reply(writer, status, body)
}

func reply(writer http.ResponseWriter, status int, body []byte) {
	writer.Header().Set("content-type", "application/json")
	writer.WriteHeader(status)
	if _, err := writer.Write(body); err != nil {
		log.Printf("cannot send the response: %v", err)
	}
}
