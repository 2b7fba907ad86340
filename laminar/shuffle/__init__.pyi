from laminar.shuffle.exchange.exchange import Exchange as Exchange
from laminar.shuffle.receiver import ShuffleReceiver as ShuffleReceiver
from laminar.shuffle.sender import ShuffleSender as ShuffleSender
