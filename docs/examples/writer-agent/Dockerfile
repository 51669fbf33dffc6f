FROM blaxel/py-app
WORKDIR /app
COPY main.py .
