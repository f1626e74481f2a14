# Put this file beside your Linux binary and its configuration, then:
#   docker build -t my-gateway .
#   docker run -e STRIPE_SECRET -p 8080:8080 my-gateway
FROM gcr.io/distroless/static:nonroot
COPY my-gateway config.yaml /
ENV GATEWAY_ENV=production STATE_DIRECTORY=/home/nonroot
VOLUME /home/nonroot
ENTRYPOINT ["/my-gateway", "-config", "/config.yaml"]
