package harness

import (
	"bufio"
	"context"
	"io"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"sync"
	"time"
)

const (
	engineTimeout   = 20 * time.Second // for one call to the Docker engine
	registryTimeout = 10 * time.Second // until the registry responds
	pullTimeout     = 2 * time.Minute  // until an image is downloaded
)

// ComposeImage returns the name of an image with the tag that docker-compose.yml gives it, or "" if the file has none.
func ComposeImage(name string) string {
	text, _ := os.ReadFile(Path("docker-compose.yml")) // a missing file has no images
	line := regexp.MustCompile(`image: ` + name + `:\S+`).FindString(string(text))
	return strings.TrimPrefix(line, "image: ")
}

// MissingForContainers pulls the images that are not present. It returns why this machine cannot run them, as a reason
// for [NotRun], or "" if it can.
func MissingForContainers(images ...string) string {
	if !dockerSucceeds("info") {
		return "no Docker"
	}
	if image := findUnavailable(images, registryTimeout); image != "" {
		return "image " + image + " cannot be pulled"
	}
	return ""
}

func dockerSucceeds(args ...string) bool {
	ctx, cancel := context.WithTimeout(context.Background(), engineTimeout)
	defer cancel()
	return exec.CommandContext(ctx, "docker", args...).Run() == nil
}

// findUnavailable returns the first image that is neither present nor can be pulled.
func findUnavailable(images []string, timeout time.Duration) string {
	available := make([]bool, len(images))
	var pulls sync.WaitGroup
	for i, image := range images {
		pulls.Go(func() { available[i] = dockerSucceeds("image", "inspect", image) || pull(image, timeout) })
	}
	pulls.Wait()

	for i, image := range images {
		if !available[i] {
			return image
		}
	}
	return ""
}

// pull downloads an image. It gives up early if the registry does not respond.
func pull(image string, timeout time.Duration) bool {
	ctx, cancel := context.WithTimeout(context.Background(), pullTimeout)
	defer cancel()

	cmd := exec.CommandContext(ctx, "docker", "pull", image)
	output, err := cmd.StdoutPipe()
	if err != nil || cmd.Start() != nil {
		return false
	}

	unreachable := time.AfterFunc(timeout, cancel)
	_, _ = bufio.NewReader(output).ReadString('\n') // printed when the registry has responded
	unreachable.Stop()

	_, _ = io.Copy(io.Discard, output)
	return cmd.Wait() == nil
}
