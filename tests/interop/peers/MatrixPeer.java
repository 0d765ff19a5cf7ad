// Usage: MatrixPeer URL IN OUT [OUT_URL]. Receives from IN until the case "last" and sends a copy of each message to
// OUT, which is on the same broker unless OUT_URL names another.
// Prints one line of JSON per message, describing it as received and its copy as sent.
// A value is [class, value]. Bytes, and the bits of floating-point numbers widened to double, are in hexadecimal.

import jakarta.jms.BytesMessage;
import jakarta.jms.Connection;
import jakarta.jms.Destination;
import jakarta.jms.JMSException;
import jakarta.jms.MapMessage;
import jakarta.jms.Message;
import jakarta.jms.MessageConsumer;
import jakarta.jms.MessageEOFException;
import jakarta.jms.MessageProducer;
import jakarta.jms.ObjectMessage;
import jakarta.jms.Queue;
import jakarta.jms.Session;
import jakarta.jms.StreamMessage;
import jakarta.jms.TemporaryQueue;
import jakarta.jms.TemporaryTopic;
import jakarta.jms.TextMessage;
import java.io.Serializable;
import java.util.ArrayList;
import java.util.Collections;
import java.util.Date;
import java.util.List;
import java.util.Map;
import java.util.StringJoiner;
import java.util.TreeMap;
import org.apache.qpid.jms.JmsConnectionFactory;
import org.apache.qpid.proton.amqp.Binary;
import org.apache.qpid.proton.amqp.Decimal128;
import org.apache.qpid.proton.amqp.Decimal32;
import org.apache.qpid.proton.amqp.Decimal64;

public final class MatrixPeer {
    private static final long TIMEOUT = 30_000;
    private static final String CASE = "case";
    private static final String LAST = "last";
    // The Qpid JMS property that selects AMQP encoding instead of Java serialisation.
    private static final String TYPED = "JMS_AMQP_TYPED_ENCODING";

    private final Session session;
    private final MessageProducer producer;

    private MatrixPeer(Session session, MessageProducer producer) {
        this.session = session;
        this.producer = producer;
    }

    public static void main(String[] arguments) throws Exception {
        String options = "?jms.sendTimeout=10000&jms.requestTimeout=10000&jms.deserializationPolicy.allowList=*";
        String outUrl = arguments[arguments.length > 3 ? 3 : 0];
        try (Connection in = new JmsConnectionFactory(arguments[0] + options).createConnection();
                Connection out = new JmsConnectionFactory(outUrl + options).createConnection()) {
            in.start();
            Session source = in.createSession();
            MessageConsumer consumer = source.createConsumer(source.createQueue(arguments[1]));
            Session session = out.createSession();
            new MatrixPeer(session, session.createProducer(session.createQueue(arguments[2]))).answer(consumer);
        }
    }

    private void answer(MessageConsumer consumer) throws JMSException {
        for (Message received; (received = receiveReadable(consumer)) != null;) {
            String name = received.getStringProperty(CASE);
            if (name.equals(LAST)) {
                return;
            }
            String line = "\"case\": " + text(name);
            try {
                line += ", \"received\": " + describe(received);
                line += ", \"sent\": " + describe(send(received));
            } catch (JMSException | RuntimeException error) {
                line += ", \"error\": " + text(error.toString());
            }
            System.out.println("{" + line + "}");
        }
        throw new IllegalStateException("the last message did not arrive");
    }

    private static Message receiveReadable(MessageConsumer consumer) throws JMSException {
        while (true) {
            try {
                return consumer.receive(TIMEOUT);
            } catch (JMSException error) {
                // Text that is not UTF-8 is consumed, and so is missing from the output.
                if (!String.valueOf(error.getMessage()).startsWith("Cannot decode String")) {
                    throw error;
                }
            }
        }
    }

    // --- copying

    private Message send(Message received) throws JMSException {
        Message copy = copyOfBody(received);
        for (Object name : Collections.list(received.getPropertyNames())) {
            String property = (String) name;
            if (!property.equals("JMSXDeliveryCount") && !property.equals(TYPED)) {
                copy.setObjectProperty(property, received.getObjectProperty(property));
            }
        }
        // Treat a message without a correlation id as a request.
        String correlation = received.getJMSCorrelationID();
        copy.setJMSCorrelationID(correlation == null ? received.getJMSMessageID() : correlation);
        copy.setJMSReplyTo(received.getJMSReplyTo());
        copy.setJMSType(received.getJMSType());
        long left = received.getJMSExpiration() == 0 ? 0 : received.getJMSExpiration() - received.getJMSTimestamp();
        long delay = received.getJMSDeliveryTime() - received.getJMSTimestamp();
        producer.setDeliveryDelay(Math.max(delay, 0));
        producer.send(copy, received.getJMSDeliveryMode(), received.getJMSPriority(), left);
        return copy;
    }

    private Message copyOfBody(Message received) throws JMSException {
        if (received instanceof TextMessage) {
            return session.createTextMessage(((TextMessage) received).getText());
        } else if (received instanceof BytesMessage) {
            BytesMessage copy = session.createBytesMessage();
            copy.writeBytes(data((BytesMessage) received));
            return copy;
        } else if (received instanceof MapMessage) {
            MapMessage copy = session.createMapMessage();
            for (Object name : Collections.list(((MapMessage) received).getMapNames())) {
                copy.setObject((String) name, ((MapMessage) received).getObject((String) name));
            }
            return copy;
        } else if (received instanceof StreamMessage) {
            StreamMessage copy = session.createStreamMessage();
            for (Object item : items((StreamMessage) received)) {
                copy.writeObject(item);
            }
            return copy;
        } else if (received instanceof ObjectMessage) {
            ObjectMessage copy = session.createObjectMessage();
            // The serialisation case always replies with a serialised object.
            if (!received.getStringProperty(CASE).startsWith("serialised")) {
                copy.setBooleanProperty(TYPED, true);
            }
            Serializable object = ((ObjectMessage) received).getObject();
            boolean taken = object == null || object instanceof String || object instanceof Map || object instanceof List;
            // Qpid JMS reads any AMQP value, but can write the other types only inside a list.
            copy.setObject(taken ? object : new ArrayList<>(Collections.singletonList(object)));
            return copy;
        }
        return session.createMessage();
    }

    private static byte[] data(BytesMessage message) throws JMSException {
        byte[] data = new byte[(int) message.getBodyLength()];
        message.reset();
        message.readBytes(data);
        message.reset();
        return data;
    }

    private static List<Object> items(StreamMessage message) throws JMSException {
        List<Object> items = new ArrayList<>();
        message.reset();
        try {
            while (true) {
                items.add(message.readObject());
            }
        } catch (MessageEOFException end) {
            message.reset();
            return items;
        }
    }

    // --- describing

    private static String describe(Message message) throws JMSException {
        StringJoiner description = new StringJoiner(", ", "{", "}");
        description.add("\"type\": " + text(kind(message)));
        description.add("\"body\": " + body(message));
        Map<String, Object> properties = new TreeMap<>();
        for (Object name : Collections.list(message.getPropertyNames())) {
            properties.put((String) name, message.getObjectProperty((String) name));
        }
        properties.remove("JMSXDeliveryCount");
        properties.remove(TYPED);
        description.add("\"properties\": " + entries(properties));
        description.add("\"message_id\": " + text(message.getJMSMessageID()));
        description.add("\"correlation_id\": " + text(message.getJMSCorrelationID()));
        description.add("\"correlation_bytes\": " + correlationBytes(message));
        description.add("\"reply_to\": " + destination(message.getJMSReplyTo()));
        description.add("\"destination\": " + destination(message.getJMSDestination()));
        description.add("\"delivery_mode\": " + message.getJMSDeliveryMode());
        description.add("\"priority\": " + message.getJMSPriority());
        description.add("\"jms_type\": " + text(message.getJMSType()));
        description.add("\"expiration\": " + message.getJMSExpiration());
        description.add("\"timestamp\": " + message.getJMSTimestamp());
        description.add("\"delivery_time\": " + message.getJMSDeliveryTime());
        description.add("\"redelivered\": " + message.getJMSRedelivered());
        return description.toString();
    }

    private static String kind(Message message) {
        Class<?>[] kinds = {TextMessage.class, BytesMessage.class, MapMessage.class, StreamMessage.class, ObjectMessage.class};
        for (Class<?> kind : kinds) {
            if (kind.isInstance(message)) {
                return kind.getSimpleName();
            }
        }
        return "Message";
    }

    private static String body(Message message) throws JMSException {
        if (message instanceof TextMessage) {
            return value(((TextMessage) message).getText());
        } else if (message instanceof BytesMessage) {
            // A newly written body is write-only until it is reset.
            ((BytesMessage) message).reset();
            return value(data((BytesMessage) message));
        } else if (message instanceof MapMessage) {
            Map<String, Object> entries = new TreeMap<>();
            for (Object name : Collections.list(((MapMessage) message).getMapNames())) {
                entries.put((String) name, ((MapMessage) message).getObject((String) name));
            }
            return entries(entries);
        } else if (message instanceof StreamMessage) {
            return list(items((StreamMessage) message));
        } else if (message instanceof ObjectMessage) {
            Serializable object = ((ObjectMessage) message).getObject();
            return value(object);
        }
        return "null";
    }

    private static String correlationBytes(Message message) {
        try {
            byte[] data = message.getJMSCorrelationIDAsBytes();
            return data == null ? "null" : text(hexadecimal(data));
        } catch (JMSException error) {
            return "null";
        }
    }

    private static String destination(Destination destination) throws JMSException {
        if (destination == null) {
            return "null";
        }
        String name = destination instanceof Queue ? ((Queue) destination).getQueueName() : ((jakarta.jms.Topic) destination).getTopicName();
        String kind = destination instanceof TemporaryQueue ? "TemporaryQueue"
                : destination instanceof TemporaryTopic ? "TemporaryTopic"
                : destination instanceof Queue ? "Queue" : "Topic";
        return "[" + text(kind) + ", " + text(name) + "]";
    }

    private static String value(Object value) {
        if (value == null) {
            return "null";
        } else if (value instanceof Map) {
            return "[\"Map\", " + entries((Map<?, ?>) value) + "]";
        } else if (value instanceof List) {
            return "[\"List\", " + list((List<?>) value) + "]";
        }
        String name = value instanceof Binary ? "byte[]" : value.getClass().getSimpleName();
        return "[" + text(name) + ", " + scalar(value) + "]";
    }

    private static String scalar(Object value) {
        if (value instanceof Float || value instanceof Double) {
            return text(String.format("%016x", Double.doubleToRawLongBits(((Number) value).doubleValue())));
        } else if (value instanceof byte[]) {
            return text(hexadecimal((byte[]) value));
        } else if (value instanceof Binary) {
            return text(hexadecimal(((Binary) value).getArray()));
        } else if (value instanceof Date) {
            return text(Long.toString(((Date) value).getTime()));
        } else if (value instanceof Decimal32) {
            return text(String.format("%08x", ((Decimal32) value).getBits()));
        } else if (value instanceof Decimal64) {
            return text(String.format("%016x", ((Decimal64) value).getBits()));
        } else if (value instanceof Decimal128) {
            return text(String.format("%016x%016x", ((Decimal128) value).getMostSignificantBits(), ((Decimal128) value).getLeastSignificantBits()));
        }
        return text(value.toString());
    }

    private static String entries(Map<?, ?> map) {
        StringJoiner description = new StringJoiner(", ", "{", "}");
        for (Map.Entry<?, ?> entry : map.entrySet()) {
            description.add(text(entry.getKey().toString()) + ": " + value(entry.getValue()));
        }
        return description.toString();
    }

    private static String list(List<?> items) {
        StringJoiner description = new StringJoiner(", ", "[", "]");
        for (Object item : items) {
            description.add(value(item));
        }
        return description.toString();
    }

    private static String hexadecimal(byte[] data) {
        StringBuilder description = new StringBuilder();
        for (byte b : data) {
            description.append(String.format("%02x", b));
        }
        return description.toString();
    }

    private static String text(String value) {
        if (value == null) {
            return "null";
        }
        StringBuilder description = new StringBuilder("\"");
        for (char unit : value.toCharArray()) {
            boolean plain = unit >= ' ' && unit <= '~' && unit != '"' && unit != '\\';
            description.append(plain ? String.valueOf(unit) : String.format("\\u%04x", (int) unit));
        }
        return description.append('"').toString();
    }
}
